//! Certificates and the keys in TLSA records.

use mxfleet_util::duration::{DAY, HOUR, MILLISECOND};

use super::*;
use crate::tests::{Certificate, CertificateCommand, NameCommand, SettingCommand};

fn row(names: &[&str], key: u8) -> Certificate {
    Certificate {
        names: names.iter().map(ToString::to_string).collect(),
        chain_pem: "chain".to_owned(),
        sealed_key: vec![1],
        key_hash: [key; 32],
        ends_at: UnixTime::EPOCH + 1000 * DAY,
    }
}

fn put(names: &[&str], key: u8) -> Command {
    Command::Certificate(CertificateCommand::Put(row(names, key)))
}

fn remove(name: &str) -> Command {
    Command::Certificate(CertificateCommand::Remove { name: name.to_owned() })
}

fn seen(name: &str, key: u8, is_in_dns: bool) -> Command {
    let (name, key_hash) = (name.to_owned(), [key; 32]);
    Command::Certificate(CertificateCommand::KeyInDns { name, key_hash, is_in_dns })
}

fn gone(name: &str) -> Command {
    Command::Certificate(CertificateCommand::KeysOutOfDns { names: vec![name.to_owned()] })
}

fn tlsa(value: &str) -> Command {
    Command::Setting(SettingCommand::Set {
        name: "mx.tlsa".to_owned(),
        value: Some(value.to_owned()),
    })
}

const A: &str = "mx-1.relay.test";
const B: &str = "mx-2.relay.test";

/// Two names with a certificate each, whose keys 1 and 2 are in TLSA records.
fn published_keys() -> Bench {
    let mut bench = Bench::new(2, 0);
    bench.must(put(&[A], 1));
    bench.must(put(&[B], 2));
    bench.must(tlsa("publish"));
    bench.settle();
    bench
}

impl Bench {
    /// The first bytes of the keys in the name's TLSA records.
    fn keys(&self, name: &str) -> Vec<u8> {
        self.state.certificates().tlsa_keys(name, self.now).iter().map(|key| key[0]).collect()
    }

    /// The first bytes of the keys of the name's certificates in use.
    fn shown(&self, name: &str) -> Vec<u8> {
        let rows = self.state.certificates().iter().filter(|row| row.covers(name));
        rows.map(|row| row.key_hash[0]).collect()
    }

    fn waits(&self) -> usize {
        self.state.certificates().waiting().count()
    }

    /// Apply all changes that are due.
    pub(super) fn act(&mut self) {
        for command in self.state.due_commands(self.now) {
            self.must(command);
        }
    }
}

#[test]
fn a_new_key_is_in_dns_for_two_ttls_before_it_is_used() {
    let mut bench = published_keys();
    bench.must(put(&[A], 3));
    assert_eq!((bench.shown(A), bench.keys(A), bench.keys(B)), (vec![1], vec![1, 3], vec![2]));
    bench.now += 10 * HOUR;
    bench.act();
    assert_eq!(bench.shown(A), [1], "it is not in DNS yet");
    bench.must(seen(A, 3, true));
    bench.now += 2 * HOUR - MILLISECOND;
    bench.act();
    assert_eq!(bench.shown(A), [1], "caches may have the old records");
    bench.now += MILLISECOND;
    bench.act();
    assert_eq!((bench.shown(A), bench.keys(A), bench.waits()), (vec![3], vec![1, 3], 0));
    bench.now += HOUR;
    assert_eq!(bench.keys(A), [3], "no host uses the old key any more");
    bench.check().unwrap();
}

#[test]
fn a_waiting_certificate_is_in_snapshots_and_can_be_removed() {
    let mut bench = published_keys();
    bench.must(put(&[A], 3));
    bench.check().unwrap();
    let copy = bench.clone();
    bench.must(remove(A));
    assert_eq!((bench.shown(A), bench.keys(A), bench.waits()), (vec![1], vec![1], 0));
    let mut bench = copy;
    bench.must(seen(A, 3, true));
    assert_eq!(bench.must(seen(A, 3, true)), 0, "the time does not start again");
    bench.now += HOUR;
    bench.must(seen(A, 3, false));
    bench.now += 10 * HOUR;
    bench.act();
    assert_eq!(bench.waits(), 1, "its key was removed from DNS");
    assert!(bench.why(seen(A, 4, true)).contains("no such certificate"));
    let take = CertificateCommand::Activate { name: A.to_owned(), key_hash: [3; 32] };
    assert!(bench.why(Command::Certificate(take)).contains("has to be in TLSA records first"));
}

#[test]
fn the_same_key_or_a_name_without_records_needs_no_wait() {
    let mut bench = published_keys();
    bench.must(put(&[A], 1));
    bench.must(put(&["mx-9.relay.test"], 9));
    assert_eq!((bench.waits(), bench.shown("mx-9.relay.test")), (0, vec![9]));
    bench.must(put(&["*.relay.test"], 1));
    assert_eq!(bench.waits(), 1, "the key is in the records of one name only");
    assert_eq!((bench.keys(A), bench.keys(B)), (vec![1], vec![1, 2]));
    bench.must(add(3, 3));
    bench.publish();
    assert!(bench.keys("mx-3.relay.test").is_empty(), "a waiting certificate is not used");
}

#[test]
fn a_name_with_tlsa_records_keeps_a_certificate() {
    let mut bench = published_keys();
    let words = "mx-1.relay.test has TLSA records, and would have no certificate";
    assert!(bench.why(remove(A)).contains(words));
    bench.must(put(&["*.relay.test"], 3));
    assert!(bench.why(remove(A)).contains(words), "a waiting certificate does not count");
    bench.must(seen("*.relay.test", 3, true));
    bench.now += 3 * HOUR;
    bench.act();
    bench.must(remove(A));
    assert_eq!((bench.shown(A), bench.keys(A)), (vec![3], vec![1, 3]));
}

#[test]
fn a_certificate_cannot_lose_a_name_that_has_tlsa_records() {
    let mut bench = Bench::new(2, 0);
    bench.must(put(&[A, B], 1));
    bench.must(tlsa("publish"));
    let why = bench.why(put(&[A], 1));
    assert!(why.contains("mx-2.relay.test has TLSA records"), "{why}");
    bench.must(put(&[B], 1));
    bench.must(put(&[A], 1));
    assert_eq!((bench.keys(A), bench.keys(B)), (vec![1], vec![1]));
}

#[test]
fn a_removed_name_needs_no_certificate() {
    let mut bench = published_keys();
    bench.must(Command::Name(NameCommand::Remove { name: A.to_owned(), force: true }));
    assert!(bench.why(remove(A)).contains("has TLSA records"), "it is still in DNS");
    bench.publish();
    assert!(bench.why(remove(A)).contains("has TLSA records"), "it is still in caches");
    bench.settle();
    bench.must(remove(A));
    assert!(bench.shown(A).is_empty());
}

#[test]
fn after_tlsa_is_switched_off_old_records_count_until_they_expire() {
    for off in ["remove", "ignore"] {
        let mut bench = published_keys();
        bench.must(tlsa(off));
        bench.now += 10 * HOUR;
        bench.must(put(&[A], 3));
        bench.act();
        assert_eq!((bench.shown(A), bench.waits()), (vec![1], 1), "{off}: they may be in DNS");
        assert!(bench.why(remove(B)).contains("wait until they are out of DNS"));
        bench.must(gone(A));
        bench.now += HOUR - MILLISECOND;
        bench.act();
        assert_eq!(bench.waits(), 1, "{off}: they may be in caches");
        bench.now += MILLISECOND;
        bench.act();
        assert_eq!((bench.shown(A), bench.waits()), (vec![3], 0));
        assert!(bench.why(remove(B)).contains("wait until"), "{off}: of another name");
        bench.must(gone(B));
        bench.now += HOUR;
        bench.must(remove(B));
    }
}

#[test]
fn after_tlsa_is_switched_on_again_keys_are_observed_again() {
    let mut bench = published_keys();
    bench.must(put(&[A], 3));
    bench.must(seen(A, 3, true));
    bench.must(tlsa("remove"));
    bench.now += 3 * HOUR;
    bench.act();
    assert_eq!(bench.waits(), 1);
    bench.must(tlsa("publish"));
    assert!(bench.why(gone(A)).contains("publishes TLSA records again"));
    bench.act();
    assert_eq!(bench.waits(), 1, "the new records may not have its key");
}

#[test]
fn without_tlsa_records_a_new_key_is_used_immediately() {
    let mut bench = Bench::new(2, 0);
    bench.must(put(&[A], 1));
    bench.must(put(&[A], 3));
    assert_eq!((bench.shown(A), bench.waits()), (vec![3], 0));
    bench.must(tlsa("remove"));
    bench.must(put(&[A], 4));
    bench.must(remove(A));
}

#[test]
fn a_waiting_certificate_is_stuck_unless_it_has_a_date() {
    let mut bench = published_keys();
    let stuck = |bench: &Bench| bench.state.certificates().stuck(bench.now).count();
    bench.must(put(&[A], 3));
    assert_eq!(stuck(&bench), 1, "its key is not in DNS");
    bench.must(seen(A, 3, true));
    assert_eq!(stuck(&bench), 0, "it has a date");
    bench.now += 3 * HOUR;
    assert_eq!(stuck(&bench), 0, "it is due");
    bench.act();
    assert_eq!((bench.shown(A), bench.waits()), (vec![3], 0));

    bench.must(tlsa("remove"));
    bench.must(put(&[A], 4));
    assert_eq!(stuck(&bench), 1, "the old records are still in DNS");
    bench.must(gone(A));
    assert_eq!((stuck(&bench), bench.waits()), (0, 1), "they are only in caches");
}

#[test]
fn a_name_without_a_certificate_is_reported_if_acme_is_used() {
    let mut bench = Bench::new(2, 0);
    let names = |bench: &Bench| -> Vec<String> {
        bench
            .state
            .certificates()
            .uncertified_names(bench.now)
            .map(|row| row.name.clone())
            .collect()
    };
    assert!(names(&bench).is_empty(), "ACME is off");
    let (setting, url) = ("mx.acme_directory".to_owned(), "https://ca.test/dir".to_owned());
    bench.must(Command::Setting(SettingCommand::Set { name: setting, value: Some(url) }));
    assert_eq!(names(&bench), [A, B], "even before a request failed");
    bench.must(put(&[A], 1));
    assert_eq!(names(&bench), [B]);
    let fault = CertificateCommand::Fault { name: A.to_owned(), text: Some("no".to_owned()) };
    bench.must(Command::Certificate(fault));
    assert_eq!(names(&bench), [A, B], "the renewal failed");
    bench.must(put(&[A, B], 1));
    assert!(names(&bench).is_empty());
    bench.now = UnixTime::EPOCH + 1000 * DAY;
    assert_eq!(names(&bench), [A, B], "they have expired");
}
