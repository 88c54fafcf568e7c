//! Rejected recipients in the trace.

use super::*;

/// A recipient that is rejected because of the blacklist.
pub(super) fn rejection<'a>(client: u8, from: &'a str, to: &'a str) -> Rejection<'a> {
    Rejection {
        domain: None,
        id: None,
        client: [192, 0, 2, client].into(),
        helo: None,
        tls: false,
        kind: RejectionKind { name: "blacklist", command: "RCPT", is_error: false },
        addresses: Some((from, to)),
        reply: "550 5.7.1 too many failures",
    }
}

#[test]
fn rejections_are_counted_by_recipient_and_attacks_as_a_whole() {
    let world = World::new();
    let reject = |client, to: &str| {
        world.trace.rejected(&rejection(client, "carol@partner.test", to));
    };
    for from in ["carol@partner.test", "carol@partner.test", "eve@partner.test"] {
        world.trace.rejected(&rejection(9, from, "jane@acme.test"));
    }
    for guess in 0..1000 {
        reject(66, &format!("guess{guess}@acme.test"));
    }
    let found = world.trace.search(&Filter { limit: 100, ..Filter::default() });
    let all = found.rows;
    assert_eq!(all.iter().map(|row| row.count).sum::<u64>(), 1003);
    assert!(all.len() < 12, "{all:?}");
    let counted: Vec<_> = all.iter().filter(|row| row.to.is_none()).collect();
    assert_eq!((counted.len(), counted[0].from.as_str()), (1, "*"), "they had several senders");
    assert_eq!(found.counted_only, None, "they are in the list");
    let filter = Filter {
        to: text("jane@acme.test"),
        from: text("dora@partner.test"),
        limit: 9,
        ..Filter::default()
    };
    let found = world.trace.search(&filter);
    let [row] = &found.rows[..] else { panic!("one row") };
    assert_eq!(
        (row.count, row.status, row.from.as_str()),
        (3, TraceStatus::Rejected, "*@partner.test")
    );
    assert!(found.counted_only.is_some());
    let null = world.trace.search(&Filter { from: text(""), limit: 9, ..Filter::default() });
    assert_eq!(null.rows, [], "nothing is known about their senders");
    let client = "192.0.2.9".parse().ok();
    let other = world.trace.search(&Filter { client, ..filter });
    assert_eq!((other.rows.len(), other.counted_only.is_some()), (1, false));
}

#[test]
fn repeated_rejections_are_found_in_every_period_that_they_touch() {
    let world = World::new();
    for second in [10, 30] {
        let rejection = rejection(9, "carol@partner.test", "jane@acme.test");
        world.trace.rejections.record(&rejection, START_US + second * 1_000_000);
        assert!(world.trace.flush(FLUSH_TIMEOUT));
    }
    for (since, until, count) in [(0, 20, 1), (20, 40, 1), (15, 20, 1), (0, 10, 0), (31, 40, 0)] {
        let [since_us, until_us] = [since, until].map(|second| START_US + second * 1_000_000);
        let until_us = Some(until_us);
        let found = world.find(Filter { since_us, until_us, ..Filter::default() });
        assert_eq!(found.len(), count, "{since} to {until}");
    }
}

#[test]
fn rejections_of_a_domain_do_not_hide_the_mail_of_an_address() {
    let world = World::new();
    for day in 0..2 {
        world.accept(day * 86_400, "jane@big.test", &["info@acme.test"]);
    }
    for client in 1..=9 {
        for from in ["john@big.test", "jim@big.test"] {
            world.trace.rejected(&rejection(client, from, "info@acme.test"));
        }
    }
    let find = |from: &str, limit| {
        let found = world.trace.search(&Filter { from: text(from), limit, ..Filter::default() });
        let messages = found.rows.iter().filter(|row| row.id.is_some()).count();
        (messages, found.rows.len() - messages, found.similar)
    };
    assert_eq!(find("jane@big.test", 2), (2, 0, vec![]));
    assert_eq!(find("jane@big.test", 4), (2, 2, vec![]));
    assert_eq!(find("jnae@big.test", 4), (0, 4, vec!["jane@big.test".to_owned()]));
    assert_eq!(find("@big.test", 4), (0, 4, vec![]));
}

#[test]
fn a_rejected_sender_is_found_by_its_address_until_it_is_erased() {
    let world = World::new();
    world.trace.rejected(&rejection(9, "HR@partner.test", "jane@acme.test"));
    let senders = |from: &str| -> Vec<String> {
        let found = world.trace.search(&Filter { from: text(from), limit: 9, ..Filter::default() });
        assert!(found.rows.iter().all(|row| !row.may_be_other_sender(Some(from))), "{found:?}");
        found.rows.into_iter().map(|row| row.from).collect()
    };
    for from in ["hr@partner.test", "@partner.test", "partner", "hr@", "hr@part"] {
        assert_eq!(senders(from), ["hr@partner.test"], "{from}");
    }
    for from in ["it@partner.test", "@artner.test", "it@", ""] {
        assert!(senders(from).is_empty(), "{from}");
    }
    assert_eq!(
        world
            .trace
            .erase(&mxfleet_state::State::default().person("hr@partner.test"), None)
            .unwrap()
            .records,
        1
    );
    assert!(senders("hr@").is_empty());
}

#[test]
fn junk_beyond_its_share_is_counted_and_displaces_nothing_of_others() {
    let (dir, limits) =
        (tempfile::tempdir().unwrap(), TraceLimits { bytes_max: 9 << 20, ..LIMITS });
    let trace = Trace::start(dir.path(), &dir.path().join("trace-log"), limits).unwrap();
    let world = World { trace, dir };
    let reject = |client, to: &str, domain| {
        let domain = Some((domain, owner(domain)));
        world.trace.rejected(&Rejection { domain, ..rejection(client, "x@junk.test", to) });
    };
    (0..2000)
        .for_each(|n: u16| reject(n.to_le_bytes()[0], &format!("g{n}@acme.test"), "acme.test"));
    reject(1, "typo@bravo.test", "bravo.test");
    for (second, to, status, reply) in [
        (1, "guess@acme.test", Status::Failed, "550 5.1.1 User unknown"),
        (2, "new@acme.test", Status::Sent, "250 Ok"),
        (3, "full@acme.test", Status::Failed, "552 5.2.2 Mailbox full"),
    ] {
        let mut envelope = Arc::unwrap_or_clone(World::envelope("x@junk.test", &[to], "<1@x>"));
        envelope.recipients[0].is_unknown = true;
        envelope.recipients[0].owner = Some(owner("acme.test"));
        let message = (EntryId::new(START_US + second, 1).unwrap(), Arc::new(envelope));
        world.trace.accepted(&Acceptance {
            id: &message.0.to_string(),
            envelope: &message.1,
            bytes: 1,
        });
        world.attempt(&message, 0, status, reply);
    }
    let search =
        |to: &str| world.trace.search(&Filter { to: text(to), limit: 5000, ..Filter::default() });
    let all = search("acme.test").rows;
    assert!(all.len() < 300 && all.iter().map(|row| row.count).sum::<u64>() == 2003);
    for (to, rows, is_counted) in [
        ("typo@bravo.test", 1, false),
        ("new@acme.test", 1, true),
        ("full@acme.test", 1, true),
        ("guess@acme.test", 0, true),
        ("g1999@acme.test", 0, true),
    ] {
        assert_eq!(
            (search(to).rows.len(), search(to).counted_only.is_some()),
            (rows, is_counted),
            "{to}"
        );
    }
}
