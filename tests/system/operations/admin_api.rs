//! The admin API of a host that has no quorum.

use crate::support::fleet::Fleet;

const JSON: &str = "Content-Type: application/json\r\n";

fn status(head: &str) -> u16 {
    head.split(' ').nth(1).unwrap().parse().unwrap()
}

fn customer(name: &str) -> Vec<u8> {
    let call = serde_json::json!({
        "call": "customer_add", "id": "acme", "name": name, "contacts": ["ops@acme.test"]
    });
    call.to_string().into_bytes()
}

#[test]
fn without_a_quorum_a_change_fails_and_can_be_retried() {
    let mut fleet = Fleet::start(3);
    fleet.nodes[1].kill();
    fleet.nodes[2].kill();
    let (head, words) = fleet.nodes[0].post(JSON, customer("Acme"));
    assert_eq!(status(&head), 503, "{words}");
    assert!(head.to_ascii_lowercase().contains("\r\nretry-after: "), "{head}");
    let (head, words) = fleet.nodes[0].post(JSON, b"{\"call\":\"customer_list\"}");
    assert_eq!((status(&head), words.as_str()), (200, "[]"), "reading goes on");
}
