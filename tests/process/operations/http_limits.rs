//! Health and metrics remain available when clients hold many connections.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use crate::support::SOON;
use crate::support::node::{Node, Setup, http_get};
use crate::support::process::raise_open_files;

fn limited(limits: &[(&'static str, &str)]) -> Node {
    let limits = limits.iter().map(|&(name, value)| (name, value.to_owned())).collect();
    Node::with(&Setup { limits, ..Setup::default() })
}

fn connect(server: SocketAddr, count: usize, word: &[u8]) -> Vec<TcpStream> {
    let one = |_| {
        let mut stream = TcpStream::connect(server).expect("`ulimit -Hn` allows 4096 open files");
        // It may have been closed already, to make room.
        let _ = stream.write_all(word);
        stream
    };
    (0..count).map(one).collect()
}

/// Whether the server closes the connection before long.
fn is_closed(mut stream: &TcpStream) -> bool {
    stream.set_read_timeout(Some(SOON)).unwrap();
    let mut rest = Vec::new();
    match stream.read_to_end(&mut rest) {
        Ok(_) => true,
        Err(error) => error.kind() == std::io::ErrorKind::ConnectionReset,
    }
}

#[test]
fn two_thousand_idle_connections_do_not_stop_health_and_metrics() {
    raise_open_files();
    let mut node = limited(&[("http_header_timeout", "\"10m\"")]);
    // Silent clients, unfinished requests, and idle connections after a response.
    let whole = b"GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n";
    for server in [node.http(), node.metrics()] {
        for word in [&b""[..], b"GET /hea", whole] {
            let _idle = connect(server, 2000, word);
            let path = if server == node.http() { "/healthz" } else { "/metrics" };
            let (status, _) = http_get(server, path).unwrap();
            assert_eq!(status, 200);
            let files =
                std::fs::read_dir(format!("/proc/{}/fd", node.process().id())).unwrap().count();
            assert!(files < 2 * 512 + 200, "{files} files are open");
        }
    }
    assert!(node.is_ready());
    let status = node.terminate();
    assert!(status.success(), "{status}");
}

#[test]
fn an_incomplete_request_times_out() {
    let node = limited(&[("http_header_timeout", "\"200ms\"")]);
    for word in [&b""[..], b"GET /healthz HT", b"GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n"] {
        let stream = connect(node.http(), 1, word).remove(0);
        assert!(is_closed(&stream), "after {:?}", word.escape_ascii().to_string());
    }
}

#[test]
fn one_client_network_gets_a_limited_share_of_connections() {
    let limits = vec![("http_header_timeout", "\"10m\"".to_owned())];
    let node = Node::with(&Setup { count_loopback: true, limits, ..Setup::default() });
    let connections = connect(node.http(), 40, b"GET /hea");
    let closed = connections.iter().take(24).filter(|stream| is_closed(stream));
    assert_eq!(closed.count(), 24, "the last 16 stay");
    let waits = |stream: &&TcpStream| {
        stream.set_nonblocking(true).unwrap();
        stream.peek(&mut [0]).is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock)
    };
    assert_eq!(connections.iter().skip(24).filter(waits).count(), 16);
    assert!(node.is_ready(), "a further one replaces the oldest");
}

#[test]
fn an_endless_header_is_rejected() {
    let node = Node::start();
    let mut stream = connect(node.http(), 1, b"GET /healthz HTTP/1.1\r\n").remove(0);
    for _ in 0..10_000 {
        if stream.write_all(b"X-Header: 0123456789012345678901234567890123456789\r\n").is_err() {
            break;
        }
    }
    assert!(is_closed(&stream));
    assert!(node.is_ready());
}
