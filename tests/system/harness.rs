//! Tests of the test harness: a fault that is not made proves nothing.

use std::io::Write as _;

use crate::support::disk::Disk;
use crate::support::dns::{NameServer, Software};
use crate::support::opensmtpd::OpenSmtpd;
use crate::support::postfix::Postfix;
use crate::support::process::output;
use crate::support::smtp::Smtp;
use crate::support::{SOON, eventually, message};

#[test]
fn a_power_cut_loses_only_unsynced_data() {
    let disk = Disk::ext4(16);
    let write = |name: &str| {
        let mut file = std::fs::File::create(disk.path().join(name)).unwrap();
        file.write_all(&[7; 5000]).unwrap();
        file
    };
    write("synced").sync_all().unwrap();
    write("unsynced");
    disk.cut_power();
    disk.power_on();
    assert_eq!(std::fs::read(disk.path().join("synced")).unwrap(), [7; 5000]);
    let unsynced = std::fs::read(disk.path().join("unsynced")).unwrap_or_default();
    assert_eq!(unsynced.len(), 0);
}

#[test]
fn a_filled_disk_has_no_room_until_it_is_freed() {
    let mut disk = Disk::memory(4);
    let file = disk.path().join("file");
    disk.fill();
    assert!(std::fs::write(&file, [7; 100_000]).is_err());
    disk.free();
    std::fs::write(&file, [7; 100_000]).unwrap();
}

#[test]
fn postfix_and_opensmtpd_store_messages_unchanged() {
    let postfix = Postfix::start("acme.test", &["user"]);
    let opensmtpd = OpenSmtpd::start("acme.test", &["user"]);
    for (number, bytes) in [(1, 1), (2, 600), (3, 100_000)] {
        let text = message::text(number, bytes);
        for server in [postfix.address(), opensmtpd.address()] {
            let reply = Smtp::greeted(server).deliver("a@b.test", &["user@acme.test"], &text);
            assert_eq!(reply.code, 250, "{reply:?}");
        }
    }
    eventually("deliveries", SOON, || {
        postfix.mailbox().count() == 3 && opensmtpd.mailbox().count() == 3
    });
    for mail in [postfix.mailbox().mail(), opensmtpd.mailbox().mail()] {
        for (number, bytes) in [(1, 1), (2, 600), (3, 100_000)] {
            let text = message::as_stored(&message::text(number, bytes));
            assert!(mail.iter().any(|mail| mail.ends_with(&text)), "message {number}");
        }
    }
    let reply = Smtp::greeted(postfix.address()).envelope("a@b.test", &["nobody@acme.test"]);
    assert_eq!(reply[1].code, 550);
}

#[test]
fn a_parameter_of_postfix_is_overridden_without_a_warning() {
    let postfix = Postfix::with("acme.test", &["user"], "myhostname =\n  other.test\n");
    let greeting = Smtp::open(postfix.address()).unwrap().reply();
    assert!(greeting.line().starts_with("220 other.test "), "{greeting:?}");
    eventually("a connection in the log", SOON, || postfix.log().contains("connect from"));
    assert!(!postfix.log().contains("overriding"), "{}", postfix.log());
}

#[test]
fn both_name_servers_answer_for_their_zones() {
    for software in [Software::Bind, Software::Knot] {
        let server =
            NameServer::start(software, &[("acme.test", "@ MX 10 mail\nmail A 127.0.0.9")]);
        let port = server.address().port().to_string();
        let answer = output("dig", &["@127.0.0.1", "-p", &port, "+short", "acme.test", "MX"]);
        assert_eq!(answer.trim(), "10 mail.acme.test.", "{software:?}");
    }
}
