//! One client cannot exhaust a node's memory.

use crate::support::fixtures::hostile::Relay;
use crate::support::smtp::Smtp;

#[test]
fn an_envelope_with_long_parameters_uses_little_memory() {
    let mut relay = Relay::start();
    // Unknown recipients would be deferred before the envelopes are full.
    let list = relay.node.folder().join("list");
    let users: Vec<String> = (0..1000).map(|n| format!("u{n}")).collect();
    std::fs::write(&list, users.join("\n") + "\nuser\n").unwrap();
    relay.node.admin(&["domain", "set", "customer.test", "--recipients", list.to_str().unwrap()]);
    let before = relay.node.process().resident_bytes();
    let parameter = "y".repeat(490);
    let mut clients: Vec<Smtp> = (0..100).map(|_| relay.client()).collect();
    for client in &mut clients {
        client.command("MAIL FROM:<s@client.test>");
        let long = |n: usize| format!("RCPT TO:<u{n}@customer.test> ORCPT=rfc822;{parameter}\r\n");
        for group in 0..20 {
            let lines: String = (0..50).map(|n| long(50 * group + n)).collect();
            client.send(lines.as_bytes());
            for _ in 0..50 {
                let reply = client.reply();
                assert!(reply.code == 250 || reply.is(452, "4.5.3"), "{reply:?}");
            }
        }
    }
    let grown = relay.node.process().resident_bytes().saturating_sub(before);
    let each = grown / clients.len() as u64;
    assert!(each < 350 * 1024, "a session takes {each} bytes");
    drop(clients);
    relay.assert_nothing_arrives();
}
