//! Servers that work, or are down.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_message_is_delivered_once_and_leaves_the_queue() {
    let server = CustomerServer::start(Manners::default()).await;
    let world = World::new(&[("acme.test", server.address.to_string())]).await;
    let id = world.send(&["a@acme.test"], "Subject: hello\r\n\r\nhello\r\n").await;
    world.empty().await;
    let taken = server.seen.lock().taken.clone();
    assert_eq!(taken, [(vec!["a@acme.test".to_owned()], "Subject: hello\n\nhello\n".to_owned())]);
    wait_until("it is logged", || world.log_lines("removed") == 1).await;
    let log = world.log();
    let relay = format!("relay=127.0.0.1[127.0.0.1]:{}", server.address.port());
    for part in [&format!(" {id}: to=<a@acme.test>, {relay}, delay="), "dsn=2.0.0, status=sent"] {
        assert!(log.contains(part), "{log}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn large_messages_come_from_the_disk_in_pieces() {
    let server = CustomerServer::start(Manners::default()).await;
    let world = World::new(&[("acme.test", server.address.to_string())]).await;
    let text = "0123456789abcdef0123456789abcdef\r\n".repeat(10_000);
    world.send(&["a@acme.test"], &text).await;
    world.empty().await;
    assert_eq!(server.seen.lock().taken[0].1, text.replace('\r', ""));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_is_closed_as_soon_as_nothing_is_due() {
    let server = CustomerServer::start(Manners::default()).await;
    let world = World::new(&[("acme.test", server.address.to_string())]).await;
    for n in 1..=5 {
        world.send(&["a@acme.test"], "text\r\n").await;
        wait_until("the client quits", || server.seen.lock().quits == n).await;
    }
    assert_eq!((server.taken(), server.seen.lock().connections), (5, 5));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_burst_of_messages_is_delivered_within_the_limit_of_connections() {
    let server = CustomerServer::start(Manners::default()).await;
    let mut world = World::new(&[("acme.test", server.address.to_string())]).await;
    world.set("delivery.connections_max", "7").await;
    for n in 0..500 {
        world.send(&[&format!("u{n:03}@acme.test")], "text\r\n").await;
    }
    world.empty().await;
    let expected: Vec<String> = (0..500).map(|n| format!("u{n:03}@acme.test")).collect();
    assert_eq!(server.recipients(), expected);
    assert!(server.seen.lock().open_max <= 7);
}

#[tokio::test(flavor = "multi_thread")]
async fn recipients_of_one_message_get_the_answers_that_are_theirs() {
    let rcpt = BTreeMap::from([("unknown", "550 5.1.1 no such user"), ("busy", "450 4.2.1 busy")]);
    let server = CustomerServer::start(Manners { rcpt, ..Manners::default() }).await;
    let world = World::new(&[("acme.test", server.address.to_string())]).await;
    let to = ["good@acme.test", "unknown@acme.test", "busy@acme.test", "fine@acme.test"];
    let id = world.send(&to, "text\r\n").await;
    wait_until("busy is deferred twice", || world.log_lines("status=deferred") >= 2).await;
    assert_eq!(server.recipients(), ["fine@acme.test", "good@acme.test"]);
    assert_eq!(world.log_lines("to=<unknown@acme.test>"), 1);
    assert_eq!(
        world.log_lines("dsn=5.1.1, status=bounced (550 5.1.1 no such user, no bounce: "),
        1
    );
    let entry = world.deliveries.show(id).await.unwrap();
    use RecipientStatus::{Delivered, Kept};
    assert_eq!([0, 1, 3].map(|at| entry.recipients[at].state), [Delivered, Kept, Delivered]);
    assert!(entry.recipients[2].attempts >= 1, "{entry:?}");
    server.behave(|manners| _ = manners.rcpt.remove("busy"));
    world.empty().await;
    assert_eq!(server.recipients(), ["busy@acme.test", "fine@acme.test", "good@acme.test"]);
    wait_until("it is removed once", || world.log_lines("removed") == 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_for_two_domains_goes_to_both_and_is_removed_once() {
    let one = CustomerServer::start(Manners::default()).await;
    let two = CustomerServer::start(Manners::default()).await;
    let routes = [("one.test", one.address.to_string()), ("two.test", two.address.to_string())];
    let world = World::new(&routes).await;
    for _ in 0..50 {
        world.send(&["b@two.test", "a@one.test", "c@two.test"], "text\r\n").await;
    }
    world.empty().await;
    assert_eq!((one.taken(), two.taken()), (50, 50));
    assert_eq!(two.recipients().len(), 100);
    wait_until("each is removed", || world.log_lines("removed") == 50).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_destination_is_probed_by_one_connection_and_drains_when_it_comes_back() {
    let away = Manners { greeting: Some("421 4.3.2 away"), ..Manners::default() };
    let server = CustomerServer::start(away).await;
    let fine = CustomerServer::start(Manners::default()).await;
    let routes =
        [("dead.test", server.address.to_string()), ("fine.test", fine.address.to_string())];
    let world = World::new(&routes).await;
    for n in 0..1000 {
        world.send(&[&format!("u{n:04}@dead.test")], "text\r\n").await;
    }
    wait_until("it is dead", || {
        world.deliveries.summary().destinations[0].state == DestinationState::Dead
    })
    .await;
    let dead = Instant::now();
    let before = {
        let mut seen = server.seen.lock();
        seen.open_max = 0;
        seen.connections
    };
    wait_until("it is probed", || server.seen.lock().connections >= before + 5).await;
    {
        let seen = server.seen.lock();
        let pause_min = limits().probe_pause_min * 4 / 5;
        let probes_max = dead.elapsed().as_millis() / pause_min.as_millis() + 2;
        assert!((seen.connections - before) as u128 <= probes_max, "{seen:?}");
        assert_eq!(seen.open_max, 1, "{seen:?}");
    }
    let summary = world.deliveries.summary();
    assert_eq!((summary.messages, summary.destinations[0].messages), (1000, 1000));
    assert!(summary.destinations[0].error.as_deref().unwrap().contains("421 4.3.2 away"));
    world.send(&["a@fine.test"], "text\r\n").await;
    wait_until("others are not delayed", || fine.taken() == 1).await;
    server.behave(|manners| manners.greeting = None);
    world.empty().await;
    assert_eq!(server.taken(), 1000);
    assert!(server.seen.lock().open_max <= 20);
    assert_eq!(
        world
            .deliveries
            .summary()
            .destinations
            .iter()
            .filter(|d| d.state != DestinationState::Ok)
            .count(),
        0
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_hop_takes_what_the_first_does_not() {
    let busy = Manners { mail: Some("421 4.3.2 too busy"), ..Manners::default() };
    let busy = CustomerServer::start(busy).await;
    let good = CustomerServer::start(Manners::default()).await;
    let route = format!("{},{},{}", free_address(), busy.address, good.address);
    let world = World::new(&[("acme.test", route)]).await;
    world.send(&["a@acme.test"], "text\r\n").await;
    world.empty().await;
    assert_eq!((busy.taken(), good.taken()), (0, 1));
    assert_eq!(world.log_lines("status=deferred"), 0, "it was one attempt");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_closes_after_each_message_delays_nothing() {
    let once = Manners { messages_max: Some(1), ..Manners::default() };
    let server = CustomerServer::start(once).await;
    let world = World::new(&[("acme.test", server.address.to_string())]).await;
    for _ in 0..50 {
        world.send(&["a@acme.test"], "text\r\n").await;
    }
    world.empty().await;
    assert_eq!((server.taken(), world.log_lines("status=deferred")), (50, 0));
    assert_eq!(server.seen.lock().offered["a@acme.test"], 50);
}
