//! Shutdown and restart of the queue manager.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn queued_mail_is_delivered_after_a_restart() {
    let server = CustomerServer::start(Manners::default()).await;
    let address = server.address;
    server.close();
    let world = World::new(&[("acme.test", address.to_string())]).await;
    for n in 0..100 {
        world.send(&[&format!("u{n:02}@acme.test")], "text\r\n").await;
    }
    world.stop().await;
    world.spool.close().await.unwrap();
    let (dir, cluster) = (Arc::clone(&world.dir), world.cluster.clone());
    drop(world);
    let server = CustomerServer::start_at(address, Manners::default()).await;
    let world = World::on(Arc::new(OsFs), dir, cluster, limits());
    world.empty().await;
    let expected: Vec<String> = (0..100).map(|n| format!("u{n:02}@acme.test")).collect();
    assert_eq!(server.recipients(), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_finishes_running_transactions_and_sends_quit() {
    let slow = Manners { pause: Duration::from_millis(400), ..Manners::default() };
    let server = CustomerServer::start(slow).await;
    let world = World::new(&[("slow.test", server.address.to_string())]).await;
    world.send(&["a@slow.test"], "text\r\n").await;
    wait_until("it is offered", || !server.seen.lock().offered.is_empty()).await;
    world.stop().await;
    assert_eq!((server.taken(), world.spool.stats().messages), (1, 0));
    assert_eq!(server.seen.lock().quits, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_has_a_timeout_and_keeps_unfinished_mail() {
    let slow_for = Duration::from_secs(60);
    let slow = Manners { pause: slow_for, ..Manners::default() };
    let server = CustomerServer::start(slow).await;
    let bounds = Limits {
        shutdown_timeout: Duration::from_millis(200),
        reply_timeout: 2 * slow_for,
        ..limits()
    };
    let world = World::with(&[("slow.test", server.address.to_string())], bounds).await;
    world.send(&["a@slow.test"], "text\r\n").await;
    wait_until("it is offered", || !server.seen.lock().offered.is_empty()).await;
    world.stop().await;
    assert_eq!(world.spool.stats().messages, 1);
}
