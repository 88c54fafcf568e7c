//! Servers that are slow, break, or want less at a time.

use mxfleet_base::store::Table;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn one_server_that_hangs_delays_no_other_destination() {
    let slow = Manners { pause: Duration::from_secs(60), ..Manners::default() };
    let slow = CustomerServer::start(slow).await;
    let fine = CustomerServer::start(Manners::default()).await;
    let names: Vec<String> = (0..40).map(|n| format!("d{n}.test")).collect();
    let mut routes: Vec<(&str, String)> =
        names.iter().map(|name| (name.as_str(), fine.address.to_string())).collect();
    routes.push(("slow.test", slow.address.to_string()));
    let bounds = Limits {
        outbound_connections_max: 10,
        // The slow server must not be waited for.
        reply_timeout: Duration::from_hours(1),
        shutdown_timeout: Duration::from_millis(100),
        ..limits()
    };
    let world = World::with(&routes, bounds).await;
    for _ in 0..100 {
        world.send(&["a@slow.test"], "text\r\n").await;
    }
    for n in 0..200 {
        world.send(&[&format!("a@d{}.test", n % 40)], "text\r\n").await;
    }
    wait_until("all others are delivered", || fine.taken() == 200).await;
    assert_eq!(slow.taken(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn recipients_beyond_a_servers_limit_go_into_another_transaction_at_once() {
    let few = Manners { offer: Some("LIMITS RCPTMAX=3"), ..Manners::default() };
    let server = CustomerServer::start(few).await;
    let world = World::new(&[("acme.test", server.address.to_string())]).await;
    let to: Vec<String> = (0..8).map(|n| format!("u{n}@acme.test")).collect();
    let to: Vec<&str> = to.iter().map(String::as_str).collect();
    world.send(&to, "text\r\n").await;
    world.empty().await;
    assert_eq!(server.recipients(), to);
    let seen = server.seen.lock();
    let sizes: Vec<usize> = seen.taken.iter().map(|(to, _)| to.len()).collect();
    assert_eq!((sizes.as_slice(), seen.connections), (&[3, 3, 2][..], 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_lost_answer_to_the_final_dot_makes_a_duplicate() {
    let forgetful = Manners { forgets_to_answer: true, ..Manners::default() };
    let server = CustomerServer::start(forgetful).await;
    let world = World::new(&[("acme.test", server.address.to_string())]).await;
    world.send(&["a@acme.test"], "text\r\n").await;
    wait_until("it is deferred", || world.log_lines("status=deferred") == 1).await;
    server.behave(|manners| manners.forgets_to_answer = false);
    world.empty().await;
    assert_eq!(server.recipients(), ["a@acme.test", "a@acme.test"]);
    assert_eq!(world.log_lines("status=sent"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_domain_without_a_route_keeps_its_mail_for_now() {
    let world = World::new(&[("acme.test", "mx".to_owned())]).await;
    // The name server does not answer: that is for now.
    world.send(&["a@acme.test"], "text\r\n").await;
    wait_until("it is deferred", || world.log_lines("relay=none, ") > 0).await;
    assert!(world.log().contains("dsn=4.4.3, status=deferred (lookup of acme.test failed"));
    world.send(&["a@unserved.test"], "text\r\n").await;
    wait_until("it is deferred", || world.log_lines("to=<a@unserved.test>") > 0).await;
    assert!(world.log().contains("dsn=4.4.4, status=deferred (domain"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_carries_no_more_messages_than_its_limit() {
    let server = CustomerServer::start(Manners::default()).await;
    let bounds =
        Limits { messages_per_connection_max: 10, initial_destination_concurrency: 1, ..limits() };
    let mut world = World::with(&[("acme.test", server.address.to_string())], bounds).await;
    world.set("delivery.connections_max", "1").await;
    for _ in 0..50 {
        world.send(&["a@acme.test"], "text\r\n").await;
    }
    world.empty().await;
    let seen = server.seen.lock();
    assert_eq!((seen.taken.len(), seen.open_max), (50, 1));
    assert!(seen.connections >= 5, "{}", seen.connections);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_does_not_fail_for_a_label_that_it_does_not_need() {
    let old = Manners { offer: Some("HELP"), ..Manners::default() };
    let server = CustomerServer::start(old).await;
    let world = World::new(&[("acme.test", server.address.to_string())]).await;
    let plain = Envelope { body: BodyType::EightBitMime, ..envelope(&["a@acme.test"]) };
    let utf8 = Envelope { smtputf8: true, ..plain.clone() };
    world.send_as(plain.clone(), "text\r\n").await;
    world.send_as(utf8, &"more text\r\n".repeat(10_000)).await;
    world.send_as(plain, "gr\u{fc}n\r\n").await;
    world.empty().await;
    assert_eq!(server.taken(), 3);
    let seen = server.seen.lock();
    let mails = seen.commands.iter().filter(|command| command.starts_with("MAIL"));
    assert_eq!(mails.collect::<Vec<_>>(), ["MAIL FROM:<sender@elsewhere.test>"; 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn domains_on_one_server_share_its_limit_of_connections() {
    let server = CustomerServer::start(Manners::default()).await;
    let names: Vec<String> = (0..30).map(|n| format!("d{n}.test")).collect();
    let routes: Vec<(&str, String)> =
        names.iter().map(|name| (name.as_str(), server.address.to_string())).collect();
    let mut world = World::new(&routes).await;
    world.set("delivery.connections_max", "3").await;
    for n in 0..150 {
        world.send(&[&format!("a@d{}.test", n % 30)], "text\r\n").await;
    }
    world.empty().await;
    let seen = server.seen.lock();
    assert_eq!((seen.taken.len(), seen.open_max), (150, 3));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_workaround_survives_a_restart() {
    let picky =
        Manners { mail: Some("555 5.5.4 no SIZE"), offer: Some("SIZE"), ..Manners::default() };
    let server = CustomerServer::start(Manners { mail_word: "SIZE=", ..picky }).await;
    let world = World::new(&[("acme.test", server.address.to_string())]).await;
    world.send(&["a@acme.test"], "text\r\n").await;
    world.empty().await;
    let saved = async || world.store.values::<serde_json::Value>(Table::Servers).await.unwrap();
    let deadline = Instant::now() + Duration::from_secs(30);
    while saved().await.is_empty() {
        assert!(Instant::now() < deadline, "nothing is saved");
    }
    let world = world.restart(limits()).await;
    world.send(&["b@acme.test"], "text\r\n").await;
    world.empty().await;
    let seen = server.seen.lock();
    assert_eq!(seen.taken.len(), 2);
    assert_eq!(seen.commands.iter().filter(|command| command.contains("SIZE=")).count(), 1);
}
