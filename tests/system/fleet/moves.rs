//! A customer's server blocks one host, whose mail arrives through the others.

use std::net::SocketAddr;

use crate::support::dns::NameServer;
use crate::support::fleet::{Fleet, on_loopback};
use crate::support::network::Network;
use crate::support::node::Setup;
use crate::support::postfix::Postfix;
use crate::support::sink::{Action, Sink, Step};
use crate::support::{SOON, eventually, message, scratch};

/// More than try a host together.
const MESSAGES: u64 = 100;
const USERS: [&str; 3] = ["jane", "bob", "eve"];

/// The other hosts have no mail of their own, so nothing shows at first that they could deliver. The
/// mail is credible only because its recipients are known.
fn all_mail_arrives_once(settings: &str) {
    let network = Network::of(3);
    let settings = settings.replace("BLOCKED", &network.address(2).to_string());
    let address = SocketAddr::from((network.here(), 2525));
    let postfix = Postfix::at(address, "acme.test", &USERS, &settings);
    let mut fleet = Fleet::with(&[0, 1, 2].map(|host| network.setup(host)));
    fleet.nodes[0].admin(&["settings", "set", "incident.after", "2s"]);
    fleet.nodes[0].serve("acme.test", &address.to_string());
    let folder = scratch();
    let list = folder.path().join("users.txt");
    std::fs::write(&list, USERS.join("\n")).unwrap();
    fleet.nodes[0].admin(&["domain", "set", "acme.test", "--recipients", list.to_str().unwrap()]);
    // It takes a retry to show that the rejections last.
    fleet.nodes[0].admin(&["settings", "set", "queue.retry_min", "10s"]);
    fleet.await_same_state();
    let mut client = fleet.nodes[2].client();
    for (number, user) in (0..MESSAGES).zip(USERS.iter().cycle()) {
        let text = format!("Subject: {number}\r\n\r\nx\r\n");
        let reply = client.deliver(
            &message::sender(number),
            &[&format!("{user}@acme.test")],
            text.as_bytes(),
        );
        assert_eq!(reply.code, 250, "{reply:?}");
    }
    // A message that is moving is in no queue, so empty queues alone would prove nothing.
    eventually("all mail", 3 * SOON, || postfix.mailbox().count() as u64 >= MESSAGES);
    eventually("empty queues", SOON, || fleet.nodes.iter().all(|node| node.queued() == 0));
    postfix.await_empty_queue();
    let subject = |mail: Vec<u8>| {
        let text = String::from_utf8(mail).unwrap();
        text.lines().find_map(|line| line.strip_prefix("Subject: ")?.parse::<u64>().ok())
    };
    let mut arrived: Vec<u64> = postfix.mailbox().mail().into_iter().filter_map(subject).collect();
    arrived.sort_unstable();
    assert_eq!(arrived, Vec::from_iter(0..MESSAGES));
    let found = fleet.nodes[0].json(&["trace", "--from", &message::sender(0)]);
    let trace = fleet.nodes[0].admin(&["trace", found["rows"][0]["id"].as_str().unwrap()]);
    assert!(trace.contains("because this host cannot deliver it"), "{trace}");
}

#[test]
fn mail_moves_if_postfix_rejects_its_recipients_from_one_host() {
    all_mail_arrives_once(
        "smtpd_client_restrictions = check_client_access inline:{BLOCKED=REJECT}\n",
    );
}

#[test]
fn mail_moves_if_postfix_hangs_up_on_one_host() {
    all_mail_arrives_once(
        "smtpd_delay_reject = no\n\
         smtpd_client_restrictions = check_client_access inline:{{BLOCKED = 421 go away}}\n",
    );
}

#[test]
fn mail_does_not_go_back_and_forth_if_a_server_rejects_all_hosts() {
    let sink = Sink::scripted(|step| match step {
        Step::Rcpt(_) => Action::Reply("554 5.7.1 Client host rejected: Access denied".into()),
        _ => Action::Default,
    });
    let dns = NameServer::for_credible_senders();
    let setup = |name| Setup { dns: Some(dns.address()), ..on_loopback(name) };
    let mut fleet = Fleet::with(&["mx1", "mx2", "mx3"].map(setup));
    fleet.nodes[0].admin(&["settings", "set", "incident.after", "1s"]);
    fleet.nodes[0].serve("acme.test", &sink.route());
    fleet.await_same_state();
    let reply = fleet.nodes[0].client().deliver("a@sender.test", &["jane@acme.test"], b"x\r\n");
    assert_eq!(reply.code, 250);
    let sent = "mxfleet_messages_transferred_total{direction=\"sent\"}";
    let moves = || fleet.nodes.iter().map(|node| node.metric(sent)).sum::<f64>();
    eventually("a trial at each host", 2 * SOON, || moves() >= 2.0);
    let connections = sink.connections();
    eventually("more attempts", 2 * SOON, || {
        fleet.nodes[0].admin(&["queue", "retry", "--all"]);
        std::thread::sleep(std::time::Duration::from_secs(1));
        sink.connections() > connections + 5
    });
    assert!(moves() < 3.0, "{} moves", moves());
}
