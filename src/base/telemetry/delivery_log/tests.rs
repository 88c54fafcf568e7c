//! Tests of the delivery log.

use std::io::Write;
use std::sync::LazyLock;

use parking_lot::Mutex;

use super::*;
use crate::smtp::{Cause, Origin, Stage};

#[derive(Clone, Default)]
struct Shared(Arc<Mutex<Vec<u8>>>);

impl Write for Shared {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

static ENVELOPE: LazyLock<Arc<Envelope>> = LazyLock::new(|| {
    let address = |text| Address::parse(text, false).unwrap();
    let to = [address("a@acme.test"), address("b@acme.test")];
    let own = Envelope::for_generated(&to, "client.example", 0, true, false);
    let origin = Origin {
        ip: Some(CLIENT),
        tls: Some("TLSv1.3".to_owned()),
        message_id: Some("<1@load.test>".to_owned()),
        ..own.origin
    };
    Arc::new(Envelope { mail_from: Some(address("s@load.test")), origin, ..own })
});

static ATTEMPT: LazyLock<Attempt<'static>> = LazyLock::new(|| Attempt {
    failed_at: None,
    encryption: Default::default(),
    is_unknown_user: false,
    duplicate: None,
    failure: None,
    id: "0bVxK2pqzr001",
    envelope: &ENVELOPE,
    recipient: 0,
    relay: Some("mail.acme.test[192.0.2.7]:25"),
    delays: Delays { due_us: 104_000, queued_us: 0, connect_us: 400_000, transmit_us: 700_000 },
    dsn: Enhanced(2, 0, 0),
    status: Status::Sent,
    reply: "250 2.0.0 ok",
});

const TIME: Time = Time(1_795_514_400_123_456);

const CLIENT: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 9));

fn acceptance() -> Acceptance<'static> {
    Acceptance { id: "0bVxK2pqzr001", envelope: &ENVELOPE, bytes: 4096 }
}

const REJECTION: Rejection<'static> = Rejection {
    domain: None,
    id: None,
    client: CLIENT,
    helo: Some("client.example"),
    tls: true,
    kind: RejectionKind { name: "recipient_list", command: "RCPT", is_error: false },
    addresses: Some(("s@load.test", "x@acme.test")),
    reply: "550 5.1.1 <x@acme.test>... no such user here",
};

fn postfix() -> PostfixFormat {
    PostfixFormat::new("mx1")
}

/// What a program logs at [`TIME`].
fn logged(program: &str, text: &str) -> String {
    let id = std::process::id();
    format!("2026-11-24T10:00:00.123456Z mx1 postfix/{program}[{id}]: {text}\n")
}

fn parsed(line: &str) -> serde_json::Value {
    serde_json::from_str(line).unwrap()
}

#[test]
fn lines_have_the_format_of_postfix() {
    assert_eq!(
        postfix().attempt(&ATTEMPT, TIME),
        logged(
            "smtp",
            "0bVxK2pqzr001: to=<a@acme.test>, relay=mail.acme.test[192.0.2.7]:25, delay=1.2, \
             delays=0.10/0/0.40/0.70, dsn=2.0.0, status=sent (250 2.0.0 ok)"
        )
    );
    let client = logged("smtpd", "0bVxK2pqzr001: client=unknown[192.0.2.9]");
    let details = logged(
        "qmgr",
        "0bVxK2pqzr001: from=<s@load.test>, size=4096, nrcpt=2, client=unknown[192.0.2.9], \
         helo=<client.example>, tls=TLSv1.3, message-id=<1@load.test>",
    );
    assert_eq!(postfix().accepted(&acceptance(), TIME), client + &details);
    assert_eq!(
        postfix().rejected(&REJECTION, TIME),
        logged(
            "smtpd",
            "NOQUEUE: reject: RCPT from unknown[192.0.2.9]: 550 5.1.1 <x@acme.test>... no such \
             user here; from=<s@load.test> to=<x@acme.test> proto=ESMTPS helo=<client.example> \
             check=recipient_list"
        )
    );
}

#[test]
fn json_lines_have_the_same_content() {
    let line = parsed(&json::accepted(&acceptance(), TIME));
    assert_eq!((&line["event"], &line["nrcpt"]), (&"accepted".into(), &2.into()));
    assert_eq!((&line["client"], &line["size"]), (&"192.0.2.9".into(), &4096.into()));
    assert_eq!((&line["tls"], &line["message_id"]), (&"TLSv1.3".into(), &"<1@load.test>".into()));
    let line = parsed(&json::attempt(&ATTEMPT, TIME));
    assert_eq!(line["time"], "2026-11-24T10:00:00.123456Z");
    assert_eq!((&line["to"], &line["status"]), (&"a@acme.test".into(), &"sent".into()));
    assert_eq!(line["delays"], serde_json::json!([0.104, 0.0, 0.4, 0.7]));
    assert_eq!((&line["dsn"], line.get("cause")), (&"2.0.0".into(), None));
    let failure = Some(FailureKind { stage: Stage::FinalDot, cause: Cause::Timeout });
    let line = parsed(&json::attempt(&Attempt { failure, ..*ATTEMPT }, TIME));
    assert_eq!((&line["stage"], &line["cause"]), (&"final-dot".into(), &"timeout".into()));
    let line = parsed(&json::rejected(&REJECTION, TIME));
    assert_eq!((&line["event"], &line["to"]), (&"rejected".into(), &"x@acme.test".into()));
    assert_eq!((&line["check"], &line["tls"]), (&"recipient_list".into(), &true.into()));
    let line = parsed(&json::operator_action(None, "retry", "jane", TIME));
    assert_eq!((&line["what"], &line["by"]), (&"retry".into(), &"jane".into()));
}

#[test]
fn a_reply_cannot_forge_a_line_and_is_cut() {
    let reply = format!("550 no\r\n1 2: to=<x@y.test>\x1b[31m{}", "é".repeat(300));
    let line = postfix().attempt(&Attempt { relay: None, reply: &reply, ..*ATTEMPT }, TIME);
    assert!(line.contains(r"(550 no\r\n1 2: to=<x@y.test>\u{1b}[31mé"), "{line}");
    assert!(line.contains("relay=none, ") && line.ends_with("é...)\n"));
    assert!(line.len() < 600);
    assert_eq!(line.lines().count(), 1);
}

#[test]
fn seconds_have_two_significant_digits() {
    for (us, text) in [
        (0, "0"),
        (4_999, "0"),
        (5_000, "0.01"),
        (994_999, "0.99"),
        (995_000, "1.0"),
        (1_249_000, "1.2"),
        (9_949_999, "9.9"),
        (9_950_000, "10"),
        (61_500_000, "62"),
    ] {
        assert_eq!(Seconds(us).to_string(), text);
    }
}

#[test]
fn lines_are_written_in_order() {
    let target = Shared::default();
    let log =
        DeliveryLog::start(LogFormat::Text, "mx1", Target::Stream(Box::new(target.clone())), 100)
            .unwrap();
    log.attempt(&ATTEMPT);
    log.removed("0bVxK2pqzr001");
    log.flush(Duration::from_secs(20));
    let text = String::from_utf8(target.0.lock().clone()).unwrap();
    assert_eq!(text.lines().count(), 2);
    assert!(text.ends_with(" 0bVxK2pqzr001: removed\n"));
}

#[test]
fn a_possible_duplicate_is_an_event_with_a_cause() {
    let mark = Attempt { duplicate: Some(DuplicateCause::DiskRollback), failure: None, ..*ATTEMPT };
    let line: serde_json::Value = serde_json::from_str(&json::attempt(&mark, Time(0))).unwrap();
    assert_eq!(
        [&line["event"], &line["cause"], &line["to"]],
        ["possible_duplicate", "disk_rollback", mark.to()]
    );
}
