//! The status page refuses invalid requests.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use crate::support::SOON;
use crate::support::fixtures::status_page::await_words;
use crate::support::node::Node;
use crate::support::pages::has_foreign_script;

/// Status, header and body of a request as it is written here.
fn ask(server: SocketAddr, request: &str) -> (u16, String, String) {
    let mut stream = TcpStream::connect(server).unwrap();
    stream.set_read_timeout(Some(SOON)).unwrap();
    write!(stream, "{request}\r\nHost: x\r\nConnection: close\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    (head[9..12].parse().unwrap(), head.to_lowercase(), body.to_owned())
}

#[test]
fn invalid_requests_get_a_plain_message_and_security_headers() {
    let node = Node::start();
    for (request, status, words) in [
        ("GET / HTTP/1.1", 200, "All servers accept mail"),
        ("HEAD / HTTP/1.1", 200, ""),
        ("GET /nothing HTTP/1.1", 404, "Page not found."),
        ("GET /notice/1 HTTP/1.1", 404, "Notice not found."),
        ("GET /notice/%3Cscript%3E HTTP/1.1", 404, "Notice not found."),
        ("GET /notice/99999999999999999999999 HTTP/1.1", 404, "Notice not found."),
        ("GET /history?before=x HTTP/1.1", 400, "The number of the notice is invalid."),
        ("GET /metrics HTTP/1.1", 404, "Page not found."),
        ("GET /api/v1/admin/call HTTP/1.1", 404, "Page not found."),
        ("POST / HTTP/1.1\r\nContent-Length: 99999999", 405, "This page does not accept forms."),
        ("DELETE /notice/1 HTTP/1.1", 405, "This page does not accept forms."),
        ("GET /healthz HTTP/1.1", 200, "the process runs"),
    ] {
        if status == 200 && words.starts_with("All") {
            await_words(node.http(), "/", words);
        }
        let (got, head, body) = ask(node.http(), request);
        assert_eq!(got, status, "{request}: {body}");
        assert!(body.contains(words), "{request}: {body}");
        for header in [
            "content-security-policy: default-src 'none';",
            "x-content-type-options: nosniff",
            "referrer-policy: no-referrer",
        ] {
            assert!(head.contains(header), "{request}: {head}");
        }
        assert!(!head.contains("set-cookie") && !has_foreign_script(&body), "{request}");
    }
    let (_, head, _) = ask(node.http(), "GET /history HTTP/1.1");
    assert!(head.contains("content-type: text/html; charset=utf-8"), "{head}");
    // A client that has the document gets 304.
    let tag = |head: &str| {
        let line = head.lines().find_map(|line| line.strip_prefix("etag: "));
        line.unwrap().to_owned()
    };
    let (_, head, _) = ask(node.http(), "GET /feed.atom HTTP/1.1");
    let again = format!("GET /feed.atom HTTP/1.1\r\nIf-None-Match: {}", tag(&head));
    assert_eq!(ask(node.http(), &again).0, 304);
}
