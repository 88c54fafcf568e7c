//! The records of a host on another one.

use std::collections::BTreeSet;

use mxfleet_base::system::clock::wall_us;

use super::rejections::rejection;
use super::*;

/// The ID of the host that accepts the messages.
const ORIGIN: u16 = 7;

impl World {
    fn share(&self) {
        self.trace.enable_replication(ORIGIN).unwrap();
        self.trace.sync().unwrap();
        while !self.trace.logs().export().unwrap() {}
    }

    /// Send what `replica` lacks of the trace log.
    fn send(&self, replica: &Self) -> io::Result<()> {
        assert!(self.trace.flush(Duration::from_mins(1)));
        let (here, there) = (self.trace.logs(), replica.trace.logs());
        let holding = &here.summaries()[&ORIGIN];
        loop {
            let (first_us, lengths) = there.compare(ORIGIN, holding)?;
            let Some((stream, lines)) = holding.missing_from(first_us, &lengths).next() else {
                return Ok(());
            };
            let (piece, data) = here.read(ORIGIN, stream, lines.start)?;
            assert_eq!(there.append(piece, &data)?, there.append(piece, &data)?, "a repeated call");
        }
    }

    fn kept(&self) -> Vec<TraceRow> {
        loop {
            let found =
                self.trace.search_replica(ORIGIN, &Filter { limit: 100, ..Filter::default() });
            match &found.problems[..] {
                [] => return found.rows,
                [problem, ..] => assert!(problem.contains("still being indexed"), "{problem}"),
            }
        }
    }

    fn trace_log(&self) -> PathBuf {
        self.dir.path().join("trace-log/7/2026-11-24.log")
    }
}

#[test]
fn a_trace_log_has_all_records_also_those_from_before_its_start_and_can_be_passed_on() {
    let [origin, replica, heir] = [(); 3].map(|()| World::new());
    let message = origin.accept(1, "carol@partner.test", &["info@acme.test", "jane@acme.test"]);
    let seconds = std::cell::Cell::new(1);
    let events = |status, reply: &str| {
        let at_us = START_US + seconds.replace(seconds.get() + 1) * 1_000_000;
        let (outcome, server, reply) = (TraceStatus::from(status), text("mail"), reply.to_owned());
        let result =
            AttemptResult { recipient: 1, at_us, outcome, code: 0, server, reply, repeated: None };
        let attempted = Attempted { id: message.0, envelope: Arc::clone(&message.1), result };
        origin.trace.send(Request::Attempted(Box::new(attempted)));
        // Counts of overlapping periods are merged to the larger one, so later ones would be lost.
        if !outcome.is_final() {
            origin.trace.rejections.record(&rejection(9, "eve@spam.test", "x@acme.test"), at_us);
        }
        assert!(origin.trace.flush(Duration::from_mins(1)));
    };
    for reply in ["451 later", "451 later", "450 busy"] {
        events(Status::Deferred, reply);
    }
    origin.trace.enable_replication(ORIGIN).unwrap();
    // These are in the trace log twice.
    events(Status::Deferred, "450 busy");
    let (reply, suppressed) = ("450 busy".to_owned(), text("no SPF"));
    let delay = Notification {
        at_us: START_US + 9000,
        kind: DsnKind::Delayed,
        suppressed,
        dsn: None,
        reply,
    };
    origin.trace.record_notification(
        message.0,
        None,
        &message.1.recipients[1].address,
        Enhanced(4, 2, 1),
        delay,
    );
    origin.share();
    events(Status::Sent, "250 ok");
    origin.send(&replica).unwrap();
    assert_eq!(replica.kept().len(), 3);
    origin.accept(86_400, "", &["info@acme.test"]);
    origin.send(&replica).unwrap();
    replica.send(&heir).unwrap();
    let expected = origin.trace.search(&Filter { limit: 100, ..Filter::default() }).rows;
    assert_eq!((replica.kept(), heir.kept()), (expected.clone(), expected));
    let [there, here] =
        [heir.trace.replica_history(ORIGIN, message.0, START_US), origin.trace.history(message.0)]
            .map(|history| history.unwrap().unwrap());
    assert_eq!(here.recipients[1].attempts.iter().map(|one| one.count).sum::<u64>(), 5);
    assert_eq!(there, here);
    assert_eq!(heir.find(Filter::default()), [], "they are not its own");
}

#[test]
fn an_erased_address_leaves_all_files_and_does_not_come_back() {
    let (origin, replica) = (World::new(), World::new());
    origin.share();
    let one = origin.accept(1, "Carol@partner.test", &["info@acme.test"]);
    origin.attempt(&one, 0, Status::Bounced, "550 <CAROL@partner.test> is blocked");
    origin.trace.rejected(&rejection(9, "carol@partner.test", "x@acme.test"));
    origin.send(&replica).unwrap();
    assert_eq!(replica.kept().len(), 2);
    assert_eq!(
        replica
            .trace
            .erase(&mxfleet_state::State::default().person("carol@partner.test"), Some(1))
            .unwrap()
            .records,
        2
    );
    origin.accept(2, "carol@partner.test", &["jane@acme.test"]);
    assert!(origin.send(&replica).unwrap_err().to_string().contains("erased"));
    let is_carol = |address: &str| address == "carol@partner.test";
    for address in origin.trace.logs().find_addresses(is_carol).unwrap() {
        origin.trace.erase(&mxfleet_state::State::default().person(&address), Some(1)).unwrap();
    }
    origin.send(&replica).unwrap();
    let rows = replica.kept();
    assert!(rows.len() == 3 && !format!("{rows:?}").to_lowercase().contains("carol"), "{rows:?}");
    for world in [origin, replica] {
        assert_eq!(world.trace.logs().find_addresses(is_carol).unwrap(), BTreeSet::new());
    }
}

#[test]
fn past_days_are_closed_and_can_be_written_again() {
    let world = World::new();
    let message = world.accept(0, "carol@partner.test", &["info@acme.test"]);
    let log = world.dir.path().join("2026-11-24.sqlite-wal");
    assert!(world.trace.flush(FLUSH_TIMEOUT) && log.exists());
    world.trace.expire("2026-11-01");
    assert!(world.trace.flush(FLUSH_TIMEOUT) && !log.exists());
    world.attempt(&message, 0, Status::Sent, "250 ok");
    let rows = world.trace.search(&Filter { limit: 10, ..Filter::default() }).rows;
    assert_eq!(rows.iter().map(|row| row.status).collect::<Vec<_>>(), [Status::Sent.into()]);
}

#[test]
fn expired_days_are_deleted_and_not_accepted_again() {
    let (origin, replica) = (World::new(), World::new());
    origin.share();
    origin.accept(1, "carol@partner.test", &["old@acme.test"]);
    origin.accept(86_400, "carol@partner.test", &["new@acme.test"]);
    origin.send(&replica).unwrap();
    assert_eq!(replica.kept().len(), 2);
    replica.trace.expire("2026-11-25");
    replica.trace.sync().unwrap();
    origin.send(&replica).unwrap();
    assert_eq!(
        Vec::from_iter(replica.kept().into_iter().map(|row| row.to)),
        [text("new@acme.test")]
    );
    assert!(origin.trace_log().exists() && !replica.trace_log().exists());
}

#[test]
fn trace_logs_stop_growing_at_their_limit_also_after_a_restart() {
    let start = |dir: tempfile::TempDir, bytes_max| {
        let limits = TraceLimits { bytes_max, ..LIMITS };
        World {
            trace: Trace::start(dir.path(), &dir.path().join("trace-log"), limits).unwrap(),
            dir,
        }
    };
    // Tomorrow counts like today, and still does if the test runs at midnight.
    let tomorrow = (wall_us() + DAY_US - START_US) / 1_000_000;
    let (origin, replica) = (World::new(), World::new());
    origin.share();
    origin.accept(tomorrow, "carol@partner.test", &["info@acme.test"]);
    origin.send(&replica).unwrap();
    drop(replica.trace);
    let replica = start(replica.dir, 1000);
    origin.accept(tomorrow + 1, "carol@partner.test", &["jane@acme.test"]);
    let refusal = origin.send(&replica).unwrap_err().to_string();
    assert!(refusal.contains("trace_bytes_max"), "{refusal}");
    let found = replica.trace.search_replica(ORIGIN, &Filter { limit: 100, ..Filter::default() });
    assert!(found.rows.is_empty() && found.problems.concat().contains("trace_bytes_max"));
    drop(replica.trace);
    let replica = start(replica.dir, LIMITS.bytes_max);
    origin.send(&replica).unwrap();
    assert_eq!(replica.kept().len(), 2);
}

#[test]
fn a_trace_log_stays_readable_when_a_failed_recipient_is_erased() {
    let (origin, replica) = (World::new(), World::new());
    origin.share();
    let message = origin.accept(1, "carol@partner.test", &["gone@acme.test", "info@acme.test"]);
    origin.attempt(&message, 0, Status::Bounced, "550 no");
    notify(&origin, message.0, "gone@acme.test", None);
    origin.send(&replica).unwrap();
    let person = mxfleet_state::State::default().person("gone@acme.test");
    replica.trace.erase(&person, None).unwrap();
    let recipients = BTreeSet::from_iter(replica.kept().into_iter().filter_map(|row| row.to));
    assert_eq!(recipients, ["(erased)", "info@acme.test"].map(String::from).into());
}

#[test]
fn a_damaged_trace_log_is_written_again() {
    let (origin, replica) = (World::new(), World::new());
    origin.share();
    origin.accept(1, "carol@partner.test", &["info@acme.test"]);
    origin.trace.sync().unwrap();
    origin.trace.logs().close_files();
    std::fs::write(origin.trace_log(), [b'x'; 8192]).unwrap();
    origin.send(&replica).unwrap_err();
    assert!(!origin.trace.logs().advance_coverage(1));
    origin.share();
    assert!(origin.trace.logs().advance_coverage(1));
    origin.send(&replica).unwrap();
    assert_eq!(replica.kept().len(), 1);
    let coverage = replica.trace.logs().summaries()[&ORIGIN].coverage;
    assert_eq!(coverage, Some(Coverage { since_us: 0, until_us: 1 }));
}

#[test]
fn a_witness_records_results_unless_they_are_safe() {
    let (owner, witness) = (World::new(), World::new());
    owner.share();
    for (at, to, is_safe) in [(1, "safe@acme.test", true), (2, "info@acme.test", false)] {
        let message = owner.accept(at, "carol@partner.test", &[to, "gone@acme.test"]);
        owner.attempt(&message, 0, Status::Sent, "250 ok");
        owner.attempt(&message, 1, Status::Bounced, "550 no");
        witness.trace.witness(ORIGIN, owner.trace.final_results(&[message.0]).unwrap());
        witness
            .trace
            .erase(&mxfleet_state::State::default().person("gone@acme.test"), None)
            .unwrap();
        witness.trace.settle_witnessed(ORIGIN, |_| is_safe, Duration::ZERO);
    }
    let expected = [("info@acme.test", TraceStatus::Delivered), ("(erased)", TraceStatus::Bounced)];
    assert_eq!(witness.find(Filter::default()), expected.map(|(to, end)| (to.to_owned(), end)));
    assert!(witness.trace.witnessed_hosts().is_empty());
}

#[test]
fn a_message_takes_less_than_200_bytes_on_the_replica() {
    const MESSAGES: u64 = 5000;
    let (origin, replica) = (World::new(), World::new());
    origin.share();
    for number in 0..MESSAGES {
        let random = data_encoding::HEXLOWER.encode(&address_hash(&number.to_string()));
        let domain = format!("partner-{}.example", number * 7 % 500);
        let from = format!("{}@{domain}", &random[..8]);
        let to = format!("{}@customer-{}.example", &random[8..14], number % 300);
        let envelope = World::envelope(&from, &[&to], &format!("<{}@{domain}>", &random[32..]));
        let id = EntryId::new(START_US + number * 77_777, ORIGIN).unwrap();
        origin.trace.accepted(&Acceptance {
            id: &id.to_string(),
            envelope: &envelope,
            bytes: 4096,
        });
        let reply = format!("250 2.0.0 Ok: queued as {}", &random[14..24]);
        origin.attempt(&(id, envelope), 0, Status::Sent, &reply);
        if number.is_multiple_of(500) {
            origin.send(&replica).unwrap();
        }
    }
    origin.send(&replica).unwrap();
    let bytes = replica.trace_log().metadata().unwrap().len() / MESSAGES;
    assert!((50..200).contains(&bytes), "{bytes}");
}

#[test]
fn a_message_whose_id_is_ahead_is_found_at_its_date() {
    let (origin, replica) = (World::new(), World::new());
    let id = EntryId::new(START_US + 40 * DAY_US, ORIGIN).unwrap();
    let mut envelope = World::envelope("carol@partner.test", &["info@acme.test"], "<1@x.test>");
    Arc::make_mut(&mut envelope).origin.received_at_us = START_US;
    origin.attempt(&(id, Arc::clone(&envelope)), 0, Status::Sent, "250 ok");
    origin.trace.sync().unwrap();
    let (at_us, kind, reply) = (wall_us(), DsnKind::Failed, "550 no".to_owned());
    let returned = Notification { at_us, kind, suppressed: None, dsn: None, reply };
    origin.trace.record_notification(
        id,
        None,
        &envelope.recipients[0].address,
        Enhanced(5, 1, 1),
        returned,
    );
    origin.share();
    origin.send(&replica).unwrap();
    let until_us = Some(START_US + 1);
    let rows = origin.trace.search(&Filter { until_us, limit: 9, ..Filter::default() }).rows;
    let found = (rows[0].id.clone(), rows[0].at_us, rows[0].status);
    assert_eq!(found, (Some(id.to_string()), START_US, TraceStatus::Bounced));
    assert_eq!(replica.kept(), rows);
    for history in [origin.trace.history(id), replica.trace.replica_history(ORIGIN, id, START_US)] {
        assert_eq!(history.unwrap().unwrap().at_us, START_US);
    }
}

#[test]
fn retention_counts_from_the_last_result() {
    let world = World::new();
    for (at, to, days) in [(1, "quick@acme.test", 0), (2, "slow@acme.test", 2)] {
        let (id, envelope) = world.accept(at, "carol@partner.test", &[to]);
        let (at_us, outcome) = (id.micros() + days * DAY_US, TraceStatus::Bounced);
        let (server, reply) = (None, "expired".to_owned());
        let result =
            AttemptResult { recipient: 0, at_us, outcome, code: 0, server, reply, repeated: None };
        world.trace.send(Request::Attempted(Box::new(Attempted { id, envelope, result })));
    }
    assert_eq!(world.find(Filter::default()).len(), 2);
    world.trace.expire("2026-11-26");
    assert_eq!(
        world.find(Filter::default()),
        [("slow@acme.test".to_owned(), TraceStatus::Bounced)]
    );
    assert_eq!(world.trace.search(&Filter::default()).first_day, text("2026-11-26"));
    let file = std::fs::read(world.dir.path().join("2026-11-24.sqlite")).unwrap();
    assert!(!String::from_utf8_lossy(&file).contains("quick"));
    world.trace.expire("2026-11-27");
    assert_eq!(world.find(Filter::default()), []);
}

#[test]
fn databases_give_way_to_trace_logs() {
    let dir = tempfile::tempdir().unwrap();
    let limits = TraceLimits { bytes_max: 100_000, ..LIMITS };
    let trace = Trace::start(dir.path(), &dir.path().join("trace-log"), limits).unwrap();
    let (origin, replica) = (World::new(), World { trace, dir });
    origin.share();
    for day in 0..3 {
        origin.accept(day * 86_400, "carol@partner.test", &["info@acme.test"]);
    }
    origin.send(&replica).unwrap();
    let (logs, database) = (replica.trace.logs(), replica.trace_log().with_extension("sqlite"));
    let prepare = || logs.unpack_ahead(ORIGIN, true, std::time::Instant::now() + FLUSH_TIMEOUT * 9);
    prepare().unwrap();
    assert!(database.exists());
    logs.make_room().unwrap();
    prepare().unwrap();
    assert!(!database.exists(), "it is not made again until somebody searches");
    assert_eq!(replica.kept().len(), 3);
}

#[test]
fn an_origin_recovers_what_only_its_replica_has() {
    let [origin, replica, reverted] = [(); 3].map(|()| World::new());
    origin.share();
    let message = origin.accept(1, "carol@partner.test", &["info@acme.test"]);
    origin.attempt(&message, 0, Status::Sent, "250 ok");
    origin.send(&replica).unwrap();
    reverted.share();
    let lengths = &replica.trace.logs().summaries()[&ORIGIN].lengths;
    assert_eq!(origin.trace.logs().find_truncated_stream(lengths), None);
    while let Some((stream, first)) = reverted.trace.logs().find_truncated_stream(lengths) {
        let (piece, packed) = replica.trace.logs().read(ORIGIN, stream, first).unwrap();
        reverted.trace.recover(piece, packed).unwrap();
    }
    assert_eq!(reverted.find(Filter::default()), origin.find(Filter::default()));
}
