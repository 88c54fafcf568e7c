//! Messages that one server of a route does not accept, and another one does.

use super::*;

/// A domain with two servers, with retries so late that only the first attempt counts.
async fn world(first: &CustomerServer, second: &CustomerServer) -> World {
    let route = format!("{},{}", first.address, second.address);
    let mut world = World::new(&[("acme.test", route)]).await;
    world.set("queue.retry_min", "1h").await;
    world
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_server_gets_what_the_first_one_defers_at_any_stage() {
    let later = Some("451 4.3.0 later");
    let stages = [
        Manners { mail: later, ..Manners::default() },
        Manners { rcpt: BTreeMap::from([("", "451 4.3.0 later")]), ..Manners::default() },
        Manners { data: later, ..Manners::default() },
        Manners { text: Some(("", "451 4.3.0 later")), ..Manners::default() },
        Manners { text: Some(("", "421 4.3.0 later")), ..Manners::default() },
        Manners { rcpt: BTreeMap::from([("", "421 4.3.0 later")]), ..Manners::default() },
    ];
    let first = CustomerServer::start(Manners::default()).await;
    let second = CustomerServer::start(Manners::default()).await;
    let world = world(&first, &second).await;
    for (manners, number) in stages.into_iter().zip(1..) {
        first.behave(|current| *current = manners);
        world.send(&["a@acme.test"], "text\r\n").await;
        world.empty().await;
        assert_eq!((first.taken(), second.taken()), (0, number));
    }
    assert_eq!(world.log_lines("status=deferred"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_recipient_goes_to_the_first_server_that_accepts_it() {
    let rcpt = BTreeMap::from([("busy", "450 4.2.1 busy"), ("unknown", "550 5.1.1 unknown")]);
    let first = CustomerServer::start(Manners { rcpt, ..Manners::default() }).await;
    let second = CustomerServer::start(Manners::default()).await;
    let world = world(&first, &second).await;
    let to = ["busy1@acme.test", "a@acme.test", "unknown@acme.test", "busy2@acme.test"];
    world.send(&to, "text\r\n").await;
    world.empty().await;
    assert_eq!(first.recipients(), ["a@acme.test"]);
    assert_eq!(second.recipients(), ["busy1@acme.test", "busy2@acme.test"]);
    assert_eq!(world.log_lines("dsn=5.1.1, status=bounced"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_lacks_an_extension_is_skipped() {
    let old = Manners { offer: Some("HELP"), ..Manners::default() };
    let (first, second) =
        (CustomerServer::start(old.clone()).await, CustomerServer::start(Manners::default()).await);
    let world = world(&first, &second).await;
    let sender = Address::parse("j\u{fc}rgen@elsewhere.test", true).ok();
    let utf8 = Envelope { mail_from: sender, smtputf8: true, ..envelope(&["a@acme.test"]) };
    second.behave(|manners| manners.offer = Some("SMTPUTF8"));
    world.send_as(utf8.clone(), "text\r\n").await;
    world.empty().await;
    assert_eq!((first.taken(), second.taken()), (0, 1));
    second.behave(|manners| *manners = old);
    world.send_as(utf8, "text\r\n").await;
    world.empty().await;
    assert_eq!(world.log_lines("dsn=5.6.7, status=bounced"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_may_have_arrived_is_not_sent_to_the_next_server() {
    let forgetful = Manners { forgets_to_answer: true, ..Manners::default() };
    let first = CustomerServer::start(forgetful).await;
    let second = CustomerServer::start(Manners::default()).await;
    let world = world(&first, &second).await;
    world.send(&["a@acme.test"], "text\r\n").await;
    wait_until("it is deferred", || world.log_lines("status=deferred") == 1).await;
    assert_eq!((first.taken(), second.taken()), (1, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_accepts_one_recipient_at_a_time_gets_all_in_one_attempt() {
    let single = Manners { recipients_max: Some(1), ..Manners::default() };
    let server = CustomerServer::start(single).await;
    let mut world = World::new(&[("acme.test", server.address.to_string())]).await;
    world.set("queue.retry_min", "1h").await;
    let to: Vec<String> = (0..40).map(|n| format!("u{n:02}@acme.test")).collect();
    let to: Vec<&str> = to.iter().map(String::as_str).collect();
    world.send(&to, "text\r\n").await;
    world.empty().await;
    assert_eq!(server.recipients(), to);
    assert!(server.seen.lock().connections <= 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn recipients_that_were_not_tried_for_lack_of_a_connection_wait_only_for_that() {
    for (first, delivered) in [("a@acme.test", 2), ("full@acme.test", 1), ("bad@acme.test", 1)] {
        let rcpt = BTreeMap::from([("full", "452 4.2.2 full"), ("bad", "421 4.7.0 goodbye")]);
        let offer = Some("LIMITS RCPTMAX=1 MAILMAX=1");
        let manners = Manners { offer, rcpt, refuses: Some(2), ..Manners::default() };
        let server = CustomerServer::start(manners).await;
        let mut world = World::new(&[("acme.test", server.address.to_string())]).await;
        world.set("queue.retry_min", "1h").await;
        world.send(&[first, "b@acme.test"], "text\r\n").await;
        wait_until(first, || server.taken() == delivered).await;
        assert!(server.seen.lock().connections >= 3, "{first}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn untried_recipients_do_not_cause_an_early_duplicate() {
    let rcpt = BTreeMap::from([("unknown", "550 5.1.1 unknown")]);
    let offer = Some("LIMITS RCPTMAX=1");
    let manners = Manners { offer, rcpt, forgets_to_answer: true, ..Manners::default() };
    let server = CustomerServer::start(manners).await;
    let mut world = World::new(&[("acme.test", server.address.to_string())]).await;
    world.set("queue.retry_min", "1h").await;
    let id = world.send(&["unknown@acme.test", "a@acme.test", "b@acme.test"], "text\r\n").await;
    wait_until("it is deferred", || world.log_lines("status=deferred") > 0).await;
    let state = async || world.deliveries.show(id).await.unwrap().recipients.remove(1).state;
    while state().await == RecipientStatus::Running {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!((state().await, server.taken()), (RecipientStatus::Waiting, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_421_for_one_message_delays_no_other() {
    let poison = Manners { text: Some(("POISON", "421 4.3.0 later")), ..Manners::default() };
    let server = CustomerServer::start(poison).await;
    let mut world = World::new(&[("acme.test", server.address.to_string())]).await;
    world.set("queue.retry_min", "1h").await;
    for _ in 0..30 {
        world.send(&["a@acme.test"], "POISON\r\n").await;
    }
    for number in 1..=20 {
        world.send(&["a@acme.test"], "text\r\n").await;
        wait_until("it is delivered", || server.taken() == number).await;
    }
    wait_until("all are deferred", || world.log_lines("status=deferred") == 30).await;
    assert_eq!(world.deliveries.summary().destinations[0].state, DestinationState::Ok);
}

#[tokio::test(flavor = "multi_thread")]
async fn many_deferred_recipients_do_not_block_those_after_them() {
    let rcpt = BTreeMap::from([("full", "452 4.2.2 mailbox full")]);
    let first = CustomerServer::start(Manners { rcpt, ..Manners::default() }).await;
    let second = CustomerServer::start(Manners::default()).await;
    let world = world(&first, &second).await;
    let full: Vec<String> = (0..20).map(|number| format!("full{number}@acme.test")).collect();
    let mut to: Vec<&str> = full.iter().map(String::as_str).collect();
    to.push("jane@acme.test");
    world.send(&to, "text\r\n").await;
    world.empty().await;
    assert_eq!(first.recipients(), ["jane@acme.test"]);
    assert_eq!(second.recipients().len(), full.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn recipients_at_which_a_server_hangs_up_do_not_block_those_after_them() {
    let rcpt = BTreeMap::from([("bad", "421 4.7.0 goodbye")]);
    // The second message needs several attempts.
    for (count, retry) in [(3, "1h"), (12, "100ms")] {
        let server = CustomerServer::start(Manners { rcpt: rcpt.clone(), ..Manners::default() });
        let server = server.await;
        let mut world = World::new(&[("acme.test", server.address.to_string())]).await;
        world.set("queue.retry_min", retry).await;
        let bad: Vec<String> = (0..count).map(|number| format!("bad{number}@acme.test")).collect();
        let mut to: Vec<&str> = bad.iter().map(String::as_str).collect();
        to.insert(1, "jane@acme.test");
        to.push("joe@acme.test");
        world.send(&to, "text\r\n").await;
        wait_until("both have it", || server.recipients().len() == 2).await;
        assert_eq!(server.recipients(), ["jane@acme.test", "joe@acme.test"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_replies_of_one_server_do_not_count_for_the_next_one() {
    let rcpt = BTreeMap::from([("", "450 4.7.1 greylisted")]);
    let first = CustomerServer::start(Manners { rcpt, ..Manners::default() }).await;
    let down = Manners { greeting: Some("421 4.3.2 down"), ..Manners::default() };
    let second = CustomerServer::start(down).await;
    let pause = Duration::from_hours(1);
    let limits = Limits { probe_pause_min: pause, probe_pause_max: pause, ..limits() };
    let route = format!("{},{}", first.address, second.address);
    let mut world = World::with(&[("acme.test", route)], limits).await;
    world.set("queue.retry_min", "1h").await;
    for number in 1..=3 {
        world.send(&["a@acme.test"], "text\r\n").await;
        // A message that arrives while the last attempt ends is also logged as suspended.
        let attempts = || world.log_lines("status=deferred (450 4.7.1 greylisted)");
        wait_until("the first server defers it", || attempts() == number).await;
    }
    assert_eq!(second.seen.lock().connections, 1, "it is known to be down");
    first.behave(|manners| manners.rcpt.clear());
    world.send(&["b@acme.test"], "text\r\n").await;
    wait_until("mail does not wait for the second server", || first.taken() == 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mail_does_not_wait_for_the_probe_of_a_backup_server() {
    let down = Manners { greeting: Some("421 4.3.2 down"), ..Manners::default() };
    let rcpt = BTreeMap::from([("gray", "450 4.7.1 greylisted")]);
    let first = CustomerServer::start(Manners { rcpt, ..Manners::default() }).await;
    let second = CustomerServer::start(down).await;
    let pause = Duration::from_secs(1);
    let (reply_timeout, shutdown_timeout) = (Duration::from_hours(1), Duration::ZERO);
    let limits = Limits { probe_pause_min: pause, probe_pause_max: pause, ..limits() };
    let limits = Limits { reply_timeout, shutdown_timeout, ..limits };
    let route = format!("{},{}", first.address, second.address);
    let world = World::with(&[("acme.test", route)], limits).await;
    world.send(&["gray@acme.test"], "text\r\n").await;
    wait_until("it is deferred", || world.log_lines("status=deferred") > 0).await;
    second.behave(|manners| manners.is_silent = true);
    wait_until("it is probed", || second.seen.lock().open > 0).await;
    world.send(&["a@acme.test"], "text\r\n").await;
    wait_until("it is delivered", || first.taken() == 1).await;
}
