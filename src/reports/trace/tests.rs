//! Tests of the trace with real databases.

use std::sync::Arc;

use mxfleet_base::smtp::{DsnKind, Envelope, Origin, RejectionKind};
use mxfleet_base::telemetry::delivery_log::{Delays, Status};
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_state::OwnerId;

use super::*;

mod logs;
mod owners;
mod rejections;

const LIMITS: TraceLimits =
    TraceLimits { events_max: 10_000, bytes_max: 1 << 30, reserve_bytes: 0 };
/// 2026-11-24T10:00:00Z.
const START_US: u64 = 1_795_514_400_000_000;
const DAY_US: u64 = 86_400_000_000;

struct World {
    trace: Trace,
    dir: tempfile::TempDir,
}

fn owner(domain: &str) -> OwnerId {
    OwnerId::new(crc32fast::hash(domain.as_bytes()).into()).unwrap()
}

impl World {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self {
            trace: Trace::start(dir.path(), &dir.path().join("trace-log"), LIMITS).unwrap(),
            dir,
        }
    }

    fn envelope(from: &str, to: &[&str], message_id: &str) -> Arc<Envelope> {
        let address = |text: &&str| Address::parse(text, false).unwrap();
        let to: Vec<Address> = to.iter().map(address).collect();
        let own = Envelope::for_generated(&to, "client.example", u64::MAX, true, false);
        let origin = Origin {
            ip: Some("192.0.2.9".parse().unwrap()),
            message_id: Some(message_id.to_owned()),
            from: (!from.is_empty()).then(|| format!("Someone <{from}>")),
            ..own.origin
        };
        let mail_from = (!from.is_empty()).then(|| address(&from));
        Arc::new(Envelope { mail_from, origin, ..own })
    }

    /// Accept a message `at` seconds after the start.
    fn accept(&self, at: u64, from: &str, to: &[&str]) -> (EntryId, Arc<Envelope>) {
        let id = EntryId::new(START_US + at * 1_000_000, 7).unwrap();
        let mut envelope = Self::envelope(from, to, &format!("<{at}@x.test>"));
        for to in &mut Arc::make_mut(&mut envelope).recipients {
            to.owner = Some(owner(to.address.domain()));
        }
        let acceptance = Acceptance { id: &id.to_string(), envelope: &envelope, bytes: 4096 };
        self.trace.accepted(&acceptance);
        (id, envelope)
    }

    fn attempt(
        &self,
        (id, envelope): &(EntryId, Arc<Envelope>),
        recipient: u32,
        status: Status,
        reply: &str,
    ) {
        self.trace.attempted(&Attempt {
            failed_at: None,
            encryption: Default::default(),
            is_unknown_user: reply.starts_with("550 5.1.1"),
            duplicate: None,
            failure: None,
            id: &id.to_string(),
            envelope,
            recipient,
            relay: Some("mail.acme.test[192.0.2.7]:25"),
            delays: Delays::default(),
            dsn: Enhanced(2, 0, 0),
            status,
            reply,
        });
    }

    fn find(&self, filter: Filter) -> Vec<(String, TraceStatus)> {
        let found = self.trace.search(&Filter { limit: 100, ..filter });
        assert_eq!(found.problems, Vec::<String>::new());
        let row = |row: TraceRow| (row.to.unwrap_or_default(), row.status);
        found.rows.into_iter().map(row).collect()
    }
}

fn text(text: &str) -> Option<String> {
    Some(text.to_owned())
}

#[test]
fn each_condition_finds_the_messages_that_fulfill_it() {
    let world = World::new();
    let one = world.accept(1, "carol@partner.test", &["info@acme.test"]);
    let two = world.accept(2, "Dave@other.test", &["info@acme.test", "jane@acme.test"]);
    let bounce = world.accept(3, "", &["jane@acme.test"]);
    world.attempt(&one, 0, Status::Sent, "250 ok");
    world.attempt(&two, 0, Status::Bounced, "550 no");
    world.attempt(&bounce, 0, Status::Deferred, "451 later");
    let info = |outcome| ("info@acme.test".to_owned(), outcome);
    let jane = |outcome| ("jane@acme.test".to_owned(), outcome);
    let (delivered, bounced) = (info(TraceStatus::Delivered), info(TraceStatus::Bounced));
    let (queued, deferred) = (jane(TraceStatus::Queued), jane(TraceStatus::Deferred));
    let id = |text: &str| Filter { message_id: Some(text.to_owned()), ..Filter::default() };
    for (filter, expected) in [
        (
            Filter::default(),
            vec![deferred.clone(), bounced.clone(), queued.clone(), delivered.clone()],
        ),
        (Filter { from: text("CAROL@partner.test"), ..Filter::default() }, vec![delivered.clone()]),
        (
            Filter { from: text("other"), ..Filter::default() },
            vec![bounced.clone(), queued.clone()],
        ),
        (Filter { from: text(""), ..Filter::default() }, vec![deferred.clone()]),
        (Filter { from: text("a@partner.test"), ..Filter::default() }, vec![]),
        (
            Filter { to: text("info@acme.test"), ..Filter::default() },
            vec![bounced.clone(), delivered.clone()],
        ),
        (
            Filter { to: text("@acme.test"), from: text("dave@"), ..Filter::default() },
            vec![bounced.clone(), queued],
        ),
        (Filter { to: text("j_ne"), ..Filter::default() }, vec![]),
        (id("1@x.test"), vec![delivered.clone()]),
        (id("<3@x.test>"), vec![deferred.clone()]),
        (Filter { status: vec![TraceStatus::Bounced], ..Filter::default() }, vec![bounced]),
        (Filter { since_us: START_US + 2_500_000, ..Filter::default() }, vec![deferred.clone()]),
        (Filter { until_us: Some(START_US + 1_500_000), ..Filter::default() }, vec![delivered]),
        (Filter { client: "192.0.2.8".parse().ok(), ..Filter::default() }, vec![]),
        (
            Filter { client: "192.0.2.9".parse().ok(), from: text(""), ..Filter::default() },
            vec![deferred],
        ),
    ] {
        assert_eq!(world.find(filter.clone()), expected, "{filter:?}");
    }
}

#[test]
fn a_history_has_every_attempt_and_counts_those_that_did_not_differ() {
    let world = World::new();
    let message = world.accept(1, "carol@partner.test", &["info@acme.test", "jane@acme.test"]);
    for _ in 0..3 {
        world.attempt(&message, 0, Status::Deferred, "451 later");
        assert!(world.trace.flush(FLUSH_TIMEOUT));
    }
    world.attempt(&message, 0, Status::Deferred, "452 full");
    world.attempt(&message, 0, Status::Sent, "250 ok");
    let history = world.trace.history(message.0).unwrap().unwrap();
    assert_eq!((history.from.as_str(), history.bytes), ("carol@partner.test", Some(4096)));
    assert_eq!(history.message_id.as_deref(), Some("<1@x.test>"));
    let [info, jane] = history.recipients.as_slice() else { panic!("{history:?}") };
    let attempts = info.attempts.iter();
    let attempts: Vec<_> =
        attempts.map(|attempt| (attempt.count, attempt.reply.as_str(), attempt.status)).collect();
    let expected = [
        (3, "451 later", TraceStatus::Deferred),
        (1, "452 full", TraceStatus::Deferred),
        (1, "250 ok", TraceStatus::Delivered),
    ];
    assert_eq!(attempts, expected);
    assert_eq!((info.status, jane.status), (TraceStatus::Delivered, TraceStatus::Queued));
    assert_eq!(jane.attempts, []);
    let unknown = EntryId::new(START_US, 1).unwrap();
    assert_eq!(world.trace.history(unknown).unwrap(), None);
}

#[test]
fn a_transferred_message_keeps_the_results_of_its_former_host() {
    let world = World::new();
    let to = ["done@acme.test", "late@acme.test", "new@acme.test"];
    let id = EntryId::new(START_US, 7).unwrap();
    let envelope = World::envelope("carol@partner.test", &to, "<1@x.test>");
    let result = |recipient, status, reply| EarlierResult {
        recipient,
        at_us: START_US + 1_000_000,
        dsn: Enhanced(2, 0, 0),
        status,
        reply,
    };
    let results = [result(0, Status::Sent, "250 ok"), result(1, Status::Deferred, "451 later")];
    let id_text = id.to_string();
    let acceptance = Acceptance { id: &id_text, envelope: &envelope, bytes: 1 };
    let find = |status| world.find(Filter { status: vec![status], ..Filter::default() });
    for _ in 0..2 {
        world.trace.transferred(&acceptance, &results);
        for (to, status) in
            to.iter().zip([TraceStatus::Delivered, TraceStatus::Deferred, TraceStatus::Queued])
        {
            assert_eq!(find(status), [((*to).to_owned(), status)]);
        }
    }
    let counts = || -> Vec<Vec<u64>> {
        let recipients = world.trace.history(id).unwrap().unwrap().recipients;
        let count = |one: &RecipientHistory| one.attempts.iter().map(|one| one.count).collect();
        recipients.iter().map(count).collect()
    };
    assert_eq!(counts(), [vec![0], vec![0], vec![]], "they are no attempts of this host");
    let message = (id, Arc::clone(&envelope));
    world.attempt(&message, 1, Status::Deferred, "451 later");
    world.attempt(&message, 1, Status::Sent, "250 ok");
    // A message that cannot be transferred comes back.
    world.trace.transferred(&acceptance, &results);
    assert_eq!(counts(), [vec![0], vec![1, 1], vec![]]);
    assert_eq!(find(TraceStatus::Delivered).len(), 2);
}

#[test]
fn a_result_without_its_acceptance_still_has_sender_and_recipients() {
    let world = World::new();
    let id = EntryId::new(START_US, 7).unwrap();
    let envelope = World::envelope("carol@partner.test", &["info@acme.test"], "<1@x.test>");
    world.attempt(&(id, envelope), 0, Status::Sent, "250 ok");
    let found = world.find(Filter { from: text("carol@partner.test"), ..Filter::default() });
    assert_eq!(found, [("info@acme.test".to_owned(), TraceStatus::Delivered)]);
}

#[test]
fn days_are_searched_from_the_newest_and_deleted_by_age() {
    let world = World::new();
    for day in 0..4 {
        world.accept(day * 86_400, "carol@partner.test", &[&format!("day{day}@acme.test")]);
    }
    let rows = world.trace.search(&Filter { limit: 3, ..Filter::default() });
    let to: Vec<_> = rows.rows.iter().filter_map(|row| row.to.as_deref()).collect();
    assert_eq!(to, ["day3@acme.test", "day2@acme.test", "day1@acme.test"]);
    assert_eq!(rows.first_day.as_deref(), Some("2026-11-24"));
    world.trace.expire("2026-11-26");
    let rows = world.trace.search(&Filter { limit: 9, ..Filter::default() });
    assert_eq!((rows.rows.len(), rows.first_day.as_deref()), (2, Some("2026-11-26")));
}

#[test]
fn an_address_without_mail_suggests_similar_ones() {
    let world = World::new();
    world.accept(1, "carol@partner.test", &["jane.doe@acme.test"]);
    let filter = Filter { to: text("jane.do@acme.test"), limit: 9, ..Filter::default() };
    assert_eq!(world.trace.search(&filter).similar, ["jane.doe@acme.test"]);
    let status = vec![TraceStatus::Deferred];
    let known = Filter { to: text("Jane.Doe@acme.test"), status, ..filter };
    assert_eq!(world.trace.search(&known).similar, Vec::<String>::new());
}

#[test]
fn a_damaged_day_is_set_aside_and_the_others_still_answer() {
    let world = World::new();
    world.accept(0, "carol@partner.test", &["old@acme.test"]);
    drop(world.trace.search(&Filter::default()));
    let World { trace, dir } = world;
    drop(trace);
    let path = days::path(dir.path(), days::day_start(START_US + DAY_US));
    std::fs::write(&path, "this is no database, but long enough to look like one".repeat(100))
        .unwrap();
    let world = World {
        trace: Trace::start(dir.path(), &dir.path().join("trace-log"), LIMITS).unwrap(),
        dir,
    };
    let found = world.trace.search(&Filter { limit: 9, ..Filter::default() });
    assert_eq!((found.rows.len(), found.problems.len()), (1, 1), "{found:?}");
    world.accept(86_400, "carol@partner.test", &["new@acme.test"]);
    assert_eq!(world.find(Filter::default()).len(), 2);
    let damaged = path.with_extension("sqlite.damaged");
    assert!(damaged.exists());
    let erased = ErasedRecords { records: 1, damaged_days: 1 };
    assert_eq!(
        world.trace.erase(&mxfleet_state::State::default().person("new@acme.test"), None).unwrap(),
        erased
    );
    assert!(!damaged.exists(), "it may name the address");
}

#[test]
fn an_address_is_erased_from_all_days() {
    let world = World::new();
    for day in 0..2 {
        let message = world.accept(day * 86_400, "carol@partner.test", &["jane@acme.test"]);
        world.attempt(&message, 0, Status::Bounced, "550 5.1.1 <jane@acme.test> unknown");
        assert!(world.trace.flush(FLUSH_TIMEOUT));
        world.accept(day * 86_400 + 1, "carol@partner.test", &["joe@acme.test"]);
    }
    let (id, to) = (EntryId::new(START_US + 5_000_000, 7).unwrap().to_string(), "joe@acme.test");
    let envelope = World::envelope("carol@partner.test", &[to], "<77.jane@acme.test>");
    world.trace.accepted(&Acceptance { id: &id, envelope: &envelope, bytes: 1 });
    let unreadable = days::path(world.dir.path(), START_US - 86_400_000_000);
    std::fs::write(&unreadable, "jane@acme.test, but not in a database".repeat(100)).unwrap();
    let erased = ErasedRecords { records: 5, damaged_days: 1 };
    assert_eq!(
        world.trace.erase(&mxfleet_state::State::default().person("Jane@acme.test"), None).unwrap(),
        erased
    );
    assert!(!unreadable.exists(), "nothing can be erased from it but the whole");
    for name in std::fs::read_dir(world.dir.path()).unwrap() {
        let bytes = std::fs::read(name.unwrap().path()).unwrap();
        assert!(memchr::memmem::find(&bytes, b"jane@").is_none());
    }
    assert_eq!(world.find(Filter { from: text("carol"), ..Filter::default() }).len(), 5);
    assert!(world.find(Filter { to: text("jan"), ..Filter::default() }).is_empty());
}

#[test]
fn a_full_disk_and_a_full_day_drop_records_only() {
    let disk = TraceLimits { reserve_bytes: u64::MAX, ..LIMITS };
    let day = TraceLimits { bytes_max: 200_000, ..LIMITS };
    for (limits, messages, at_least) in [(disk, 1, 0), (day, 4000, 100)] {
        let dir = tempfile::tempdir().unwrap();
        let world = World {
            trace: Trace::start(dir.path(), &dir.path().join("trace-log"), limits).unwrap(),
            dir,
        };
        let before = METRICS.trace_records_dropped_total.get();
        for second in 0..messages {
            world.accept(second, "carol@partner.test", &["info@acme.test"]);
            if second % 100 == 0 {
                assert!(world.trace.flush(FLUSH_TIMEOUT));
            }
        }
        let found = world.trace.search(&Filter { limit: 5000, ..Filter::default() });
        assert!((at_least..messages).contains(&(found.rows.len() as u64)), "{limits:?}");
        assert!(METRICS.trace_records_dropped_total.get() > before);
        assert!(!found.dropped_us.is_empty(), "{found:?}");
        let saved = DroppedPeriods::open(world.dir.path());
        assert_eq!((saved.between(0, None).len(), saved.between(0, Some(1)).len()), (1, 0));
    }
}

#[test]
fn the_write_ahead_log_does_not_fill_a_small_trace() {
    let (dir, limits) =
        (tempfile::tempdir().unwrap(), TraceLimits { bytes_max: 1 << 20, ..LIMITS });
    let trace = Trace::start(dir.path(), &dir.path().join("trace-log"), limits).unwrap();
    let world = World { trace, dir };
    for second in 0..80 {
        world.accept(second, "carol@partner.test", &["info@acme.test"]);
        assert!(world.trace.flush(FLUSH_TIMEOUT));
    }
    assert_eq!(world.trace.search(&Filter { limit: 100, ..Filter::default() }).rows.len(), 80);
}

#[test]
fn mail_is_found_by_its_author_and_the_name_is_decoded() {
    let world = World::new();
    let id = EntryId::new(START_US, 7).unwrap();
    let envelope = World::envelope("bounces+7@lists.test", &["info@acme.test"], "<1@x.test>");
    let from = Some("=?utf-8?q?J=C3=BCrgen?= <juergen@partner.test>".to_owned());
    let origin = Origin { from, ..envelope.origin.clone() };
    let envelope = Arc::new(Envelope { origin, ..Envelope::clone(&envelope) });
    let id_text = id.to_string();
    world.trace.accepted(&Acceptance { id: &id_text, envelope: &envelope, bytes: 1 });
    for from in ["juergen@partner.test", "partner.test", "@partner.test", "juergen", "lists.test"] {
        assert_eq!(world.find(Filter { from: text(from), ..Filter::default() }).len(), 1, "{from}");
    }
    let history = world.trace.history(id).unwrap().unwrap();
    assert_eq!(history.author.as_deref(), Some("J\u{fc}rgen <juergen@partner.test>"));
}

#[test]
fn international_addresses_are_found_in_each_spelling() {
    let world = World::new();
    let (unicode, ascii) = ("J\u{dc}rgen@gr\u{fc}\u{df}e.test", "office@XN--gre-6ka8l.test");
    for (at, to) in [(1, unicode), (2, ascii)] {
        let id = EntryId::new(START_US + at, 7).unwrap();
        let to = Address::parse(to, true).unwrap();
        let mut envelope =
            Envelope::for_generated(&[to], "client.example", id.micros(), true, false);
        envelope.origin.ip = Some([192, 0, 2, 9].into());
        envelope.recipients[0].owner = Some(owner("xn--gre-6ka8l.test"));
        let envelope = Arc::new(envelope);
        world.trace.accepted(&Acceptance { id: &id.to_string(), envelope: &envelope, bytes: 1 });
    }
    for (to, count) in [
        ("office@gr\u{fc}\u{df}e.test", 1),
        ("office@xn--gre-6ka8l.test", 1),
        ("j\u{fc}rgen", 1),
        ("J\u{dc}RGEN@Gr\u{fc}\u{df}e.test", 1),
        ("gr\u{fc}\u{df}e.test", 2),
        ("@GR\u{dc}\u{df}E.test", 2),
        ("gr\u{fc}\u{df}e", 2),
    ] {
        assert_eq!(world.find(Filter { to: text(to), ..Filter::default() }).len(), count, "{to}");
    }
    assert_eq!(
        world.find(Filter { owner: Some(owner("xn--gre-6ka8l.test")), ..Filter::default() }).len(),
        2
    );
    assert_eq!(
        world.trace.erase(&mxfleet_state::State::default().person(unicode), None).unwrap().records,
        1
    );
    assert_eq!(world.find(Filter { to: text("j\u{fc}rgen"), ..Filter::default() }), []);
}

#[test]
fn a_message_whose_sender_and_author_match_hides_no_other() {
    let world = World::new();
    for at in 1..=6 {
        let id = EntryId::new(START_US + at * 1_000_000, 7).unwrap();
        let from = format!("sender{at}@dup.test");
        let envelope = World::envelope(&from, &["info@acme.test"], "<1@x.test>");
        let origin =
            Origin { from: Some(format!("author{at}@dup.test")), ..envelope.origin.clone() };
        let envelope = Arc::new(Envelope { origin, ..Envelope::clone(&envelope) });
        world.trace.accepted(&Acceptance { id: &id.to_string(), envelope: &envelope, bytes: 1 });
    }
    for limit in 1..=7 {
        let found =
            world.trace.search(&Filter { from: text("dup.test"), limit, ..Filter::default() });
        let from: Vec<_> = found.rows.into_iter().map(|row| row.from).collect();
        let expected: Vec<_> = (1..=6).rev().map(|at| format!("sender{at}@dup.test")).collect();
        assert_eq!(from, expected[..limit.min(6)]);
    }
}

#[test]
fn other_messages_with_the_same_checksum_are_not_found() {
    let world = World::new();
    // The CRC32 of these words is the same.
    for (at, word) in [(1, "plumless"), (2, "buckeroo")] {
        let id = EntryId::new(START_US + at, 7).unwrap();
        let to = format!("{word}@acme.test");
        let envelope = World::envelope("carol@partner.test", &[&to], &format!("<{word}@x.test>"));
        world.trace.accepted(&Acceptance { id: &id.to_string(), envelope: &envelope, bytes: 1 });
    }
    assert_eq!(
        value::message_id_hash("plumless@x.test"),
        value::message_id_hash("<buckeroo@x.test>")
    );
    for message_id in ["plumless@x.test", " <plumless@x.test>\r\n"] {
        let found = world.find(Filter { message_id: text(message_id), ..Filter::default() });
        assert_eq!(found, [("plumless@acme.test".to_owned(), TraceStatus::Queued)]);
    }
}

/// Record whether the sender was notified of a failure.
fn notify(world: &World, id: EntryId, to: &str, suppressed: Option<&str>) {
    let notification = Notification {
        at_us: id.micros() + 1_000_000,
        kind: DsnKind::Failed,
        suppressed: suppressed.map(str::to_owned),
        dsn: suppressed.is_none().then(|| "0dcS3dZg2R002".to_owned()),
        reply: "550 5.1.1 no".to_owned(),
    };
    let to = Address::parse(to, false).unwrap();
    world.trace.record_notification(id, None, &to, Enhanced(5, 1, 1), notification);
}

#[test]
fn a_message_that_its_server_returns_later_has_failed() {
    let world = World::new();
    let message = world.accept(1, "carol@partner.test", &["info@acme.test"]);
    world.attempt(&message, 0, Status::Sent, "250 ok");
    assert_eq!(world.find(Filter::default())[0].1, TraceStatus::Delivered);
    notify(&world, message.0, "info@acme.test", None);
    let found = world.trace.search(&Filter { limit: 9, ..Filter::default() });
    assert_eq!(found.rows[0].status, TraceStatus::Bounced);
    assert_eq!(found.rows[0].notifications[0].dsn.as_deref(), Some("0dcS3dZg2R002"));
    let history = world.trace.history(message.0).unwrap().unwrap();
    let replies: Vec<_> =
        history.recipients[0].attempts.iter().map(|attempt| attempt.reply.as_str()).collect();
    assert_eq!(replies, ["250 ok", "returned later by the server: 550 5.1.1 no"]);
}
