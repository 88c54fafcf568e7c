//! One client exhausts sessions, disk and HTTP connections without affecting the others.

use std::collections::VecDeque;
use std::io::Write as _;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{JoinHandle, scope, spawn};
use std::time::{Duration, Instant};

use crate::support::disk::Disk;
use crate::support::fixtures::hostile::{CONTROL, Relay, USER};
use crate::support::fleet::{Fleet, on_loopback};
use crate::support::network::Network;
use crate::support::node::{Node, Setup, http_get};
use crate::support::process::raise_open_files;
use crate::support::sink::Sink;
use crate::support::smtp::{Smtp, connect_from, stuffed};
use crate::support::{SOON, eventually, message};

const MIB: usize = 1024 * 1024;
/// HTTP requests whose body is never sent.
const FORMS: usize = 600;

/// Connect from a local address.
/// Keeps [`FORMS`] unfinished requests open and opens new ones continuously.
struct Forms {
    stop: Arc<AtomicBool>,
    opener: Option<JoinHandle<()>>,
}

impl Forms {
    fn open(server: SocketAddr) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let header = b"POST /customer HTTP/1.1\r\nHost: x\r\nContent-Length: 10\r\n\
            Content-Type: application/x-www-form-urlencoded\r\n\r\n";
        let mut forms = VecDeque::new();
        let mut open = move || {
            if let Ok(mut stream) = TcpStream::connect(server) {
                let _ = stream.write_all(header);
                forms.push_back(stream);
            }
            forms.drain(..forms.len().saturating_sub(FORMS));
        };
        (0..FORMS).for_each(|_| open());
        let opener = spawn(move || {
            while !stopped.load(Ordering::Relaxed) {
                open();
                // The rate of the attack.
                std::thread::sleep(Duration::from_millis(10));
            }
        });
        Self { stop, opener: Some(opener) }
    }
}

impl Drop for Forms {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        let _ = self.opener.take().map(JoinHandle::join);
    }
}

/// Send messages of 1 MiB until one is rejected. Returns the number of accepted messages and the
/// rejection.
fn flood(node: &Node, to: &str, most: usize) -> (usize, String) {
    let text = stuffed(&message::text(1, MIB));
    let mut client = node.client();
    for accepted in 0..most {
        let replies = client.envelope("stranger@evil.test", &[to]);
        let refused = replies.iter().find(|reply| reply.code != 250);
        if let Some(reply) = refused {
            return (accepted, reply.line());
        }
        assert_eq!(client.command("DATA").code, 354);
        client.send(&text);
        client.send(b".\r\n");
        let reply = client.reply();
        if reply.code != 250 {
            return (accepted, reply.line());
        }
    }
    panic!("{most} messages to {to} were accepted");
}

fn small_disk(disk: &Disk) -> Setup {
    let limits = [("disk_reserve_bytes", "4194304"), ("segment_bytes", "1048576")];
    let limits = limits.map(|(name, value)| (name, value.to_owned())).to_vec();
    Setup { data_dir: Some(disk.path().join("data")), limits, ..Setup::default() }
}

#[test]
fn a_client_that_floods_sessions_disk_and_http_delays_nobody_else() {
    raise_open_files();
    let (network, disk) = (Network::of(0), Disk::memory(150));
    let server = network.ipv6_site(0, 1)[0];
    let port = TcpListener::bind((server, 0)).unwrap().local_addr().unwrap().port();
    let server = SocketAddr::from((server, port));
    let listen = vec![crate::support::free_address(), server];
    let mut relay = Relay::with(&Setup { listen, ..small_disk(&disk) }, Sink::start());
    relay.node.serve("down.test", "127.0.0.1:1");
    let also = ["domain", "add", "down.org", "--customer", "down", "--route", "127.0.0.1:1"];
    relay.node.admin(&also);

    let networks = network.ipv6_site(1, 79);
    let sessions: Vec<TcpStream> =
        (0..5000).map(|n| connect_from(networks[n % networks.len()], server)).collect();
    let _forms = Forms::open(relay.node.http());
    scope(|scope| {
        let flood = scope.spawn(|| flood(&relay.node, "x@down.test", 150));
        let other = network.ipv6_site(2, 1)[0];
        let start = Instant::now();
        let mut client = Smtp::over(connect_from(other, server));
        let greeting = client.reply();
        assert_eq!(greeting.code, 220, "there is a session for the other client: {greeting:?}");
        client.command("EHLO other.test");
        let reply = client.deliver("other@client.test", &[USER], CONTROL.as_bytes());
        assert_eq!(reply.code, 250, "{reply:?}");
        relay.sink.await_count(1, SOON);
        println!("accepted and delivered within {:?}", start.elapsed());
        let (accepted, reply) = flood.join().unwrap();
        assert!(reply.starts_with("452 4.3.1"), "{accepted}: {reply}");
        println!("{accepted} MiB for a server that is down, then {reply}");
    });
    for server in [relay.node.http(), relay.node.metrics()] {
        let start = Instant::now();
        assert_eq!(http_get(server, "/readyz").map(|(status, _)| status), Some(200));
        println!("/readyz answered within {:?}", start.elapsed());
    }
    let reply = relay.client().deliver("s@client.test", &[USER], CONTROL.as_bytes());
    assert_eq!(reply.code, 250, "the disk has room for others: {reply:?}");
    drop(sessions);
    // The limit also applies to other domains of the customer, and after a restart.
    for _ in 0..2 {
        let (accepted, reply) = flood(&relay.node, "x@down.org", 10);
        assert!(accepted < 3 && reply.starts_with("452 4.3.1"), "{accepted}: {reply}");
        relay.node.kill();
        relay.node.restart();
    }
}

#[test]
fn clients_with_many_sessions_lose_some_to_new_clients() {
    let network = Network::of(0);
    let server = network.ipv6_site(0, 1)[0];
    let port = TcpListener::bind((server, 0)).unwrap().local_addr().unwrap().port();
    let server = SocketAddr::from((server, port));
    let setup = Setup {
        listen: vec![crate::support::free_address(), server],
        limits: vec![("sessions_max", "100".to_owned())],
        ..Setup::default()
    };
    let relay = Relay::with(&setup, Sink::start());
    let sites = [network.ipv6_site(1, 1)[0], network.ipv6_site(2, 1)[0]];
    let mut many: Vec<Smtp> =
        (0..130).map(|n| Smtp::over(connect_from(sites[n % 2], server))).collect();
    let greeted = many.iter_mut().filter_map(|client| (client.reply().code == 220).then_some(()));
    assert_eq!(greeted.count(), 90, "the last tenth is reserved");
    // Other networks, and this host, which is exempt.
    let mut others: Vec<Smtp> = (3..23)
        .map(|site| Smtp::over(connect_from(network.ipv6_site(site, 1)[0], server)))
        .chain((0..20).map(|_| Smtp::open(relay.node.smtp()).unwrap()))
        .collect();
    assert!(others.iter_mut().all(|client| client.reply().code == 220));
    let is_replaced = |client: &mut Smtp| {
        !client.is_silent(Duration::from_millis(1)) && client.reply().is(421, "4.7.0")
    };
    let all = many.len();
    eventually("the clients with the most sessions lose some", SOON, || {
        many.retain_mut(|client| !is_replaced(client));
        all - many.len() >= 30
    });
}

/// Whether this client is greeted while strangers from many networks hold all sessions.
fn is_served_in_a_flood(node: &Node, client: [u8; 4]) -> bool {
    eventually("the end of earlier sessions", SOON, || node.metric("mxfleet_smtp_sessions") == 0.0);
    let mut strangers = Vec::new();
    let is_full = (10..250).any(|network| {
        let mut stranger = Smtp::over(connect_from([127, network, 0, 1], node.smtp()));
        let code = stranger.reply().code;
        strangers.push(stranger);
        code == 421
    });
    assert!(is_full);
    Smtp::over(connect_from(client, node.smtp())).reply().code == 220
}

#[test]
fn a_sender_stays_known_after_a_restart_and_on_a_new_host() {
    const SENDER: [u8; 4] = [127, 9, 9, 9];
    let setup = |name| {
        let limits = vec![("sessions_max", "20".to_owned())];
        Setup { limits, count_loopback: true, ..on_loopback(name) }
    };
    let (sink, mut fleet) = (Sink::start(), Fleet::with(&[setup("mx1")]));
    let first = &mut fleet.nodes[0];
    first.serve("acme.test", &sink.route());
    // The sender has no SPF record.
    first.admin(&["settings", "set", "filter.authentication", "needed"]);
    let mut client = Smtp::over(connect_from(SENDER, first.smtp()));
    assert_eq!((client.reply().code, client.command("EHLO client.test").code), (220, 250));
    assert_eq!(client.deliver("s@client.test", &["a@acme.test"], CONTROL.as_bytes()).code, 250);
    drop(client);
    first.await_empty_queue(SOON);
    assert!(first.terminate().success());
    first.restart();
    fleet.join(&setup("mx2"));
    for node in &fleet.nodes {
        eventually("a session for the known sender", SOON, || is_served_in_a_flood(node, SENDER));
        assert!(!is_served_in_a_flood(node, [127, 8, 8, 8]));
    }
}

#[test]
fn unread_postmaster_mail_does_not_fill_the_disk() {
    let disk = Disk::memory(150);
    let mut setup = small_disk(&disk);
    setup.limits.push(("role_waiting_bytes_max", "8388608".to_owned()));
    setup.limits.push(("role_messages_max", "1000".to_owned()));
    setup.limits.push(("unread_message_bytes_max", "2097152".to_owned()));
    let relay = Relay::with(&setup, Sink::start());
    let (accepted, reply) = flood(&relay.node, "postmaster@mx1.relay.example", 100);
    assert!((7..=10).contains(&accepted) && reply.starts_with("452 4.3.1"), "{accepted} {reply}");
    let large = message::text(1, 3 * MIB);
    let to = "postmaster@mx1.relay.example";
    let reply = relay.client().deliver("s@client.test", &[to], &large);
    assert!([452, 552].contains(&reply.code), "{reply:?}");
    let reply = relay.client().deliver("s@client.test", &[USER], &large);
    assert_eq!(reply.code, 250, "customers get theirs: {reply:?}");
}
