//! Sessions during a graceful stop, and timeouts of slow clients.

use std::time::Duration;

use mxfleet_base::config::Limits;
use tokio::time::Instant;

use super::client::Client;
use super::server::{Server, Setup};

/// No busy machine takes this long, and a client gives up on a reply before it.
const LONG_TIMEOUT: Duration = Duration::from_secs(30);

async fn greeted(server: &Server) -> Client {
    let mut client = Client::connect(server.address).await;
    client.line().await.unwrap();
    client.send(b"EHLO client.test\r\n").await;
    client.reply().await.unwrap();
    client
}

async fn in_data(server: &Server) -> Client {
    let mut client = greeted(server).await;
    client.send(b"MAIL FROM:<a@sender.test>\r\nRCPT TO:<user@customer.test>\r\nDATA\r\n").await;
    for code in ["250", "250", "354"] {
        assert!(client.line().await.unwrap().starts_with(code));
    }
    client
}

/// Send these bytes again and again, with short pauses, for a little longer than [`LONG_TIMEOUT`].
/// The time is simulated.
async fn drip(client: &mut Client, bytes: &[u8]) {
    tokio::time::pause();
    let end = Instant::now() + LONG_TIMEOUT + Duration::from_millis(300);
    while Instant::now() < end {
        client.send(bytes).await;
        tokio::time::advance(Duration::from_millis(20)).await;
    }
    tokio::time::resume();
}

#[tokio::test]
async fn a_stop_disconnects_idle_clients_and_finishes_messages() {
    let server = Server::start(Setup::default()).await;
    let mut idle = greeted(&server).await;
    let mut busy = in_data(&server).await;
    let mut chunked = greeted(&server).await;
    chunked
        .send(b"MAIL FROM:<a@sender.test>\r\nRCPT TO:<user@customer.test>\r\nBDAT 3\r\nx\r\n")
        .await;
    for _ in 0..3 {
        assert!(chunked.line().await.unwrap().starts_with("250"));
    }

    server.stop.cancel();
    assert_eq!(idle.line().await.unwrap(), "421 4.3.2 Service is stopping, try again");
    assert_eq!(idle.line().await, None);

    busy.send(b"text\r\n.\r\nNOOP\r\n").await;
    assert_eq!(busy.line().await.unwrap(), "250 2.0.0 Ok: queued as 4gTest");
    assert_eq!(busy.line().await.unwrap(), "421 4.3.2 Service is stopping, try again");
    assert_eq!(busy.line().await, None);

    chunked.send(b"BDAT 3 LAST\r\ny\r\n").await;
    assert_eq!(chunked.line().await.unwrap(), "250 2.0.0 Ok: queued as 4gTest");
    assert_eq!(chunked.line().await.unwrap(), "421 4.3.2 Service is stopping, try again");

    drop((idle, busy, chunked));
    tokio::time::timeout(Duration::from_secs(10), server.served).await.unwrap().unwrap();
    assert_eq!(server.accepted.lock().len(), 2);
}

#[tokio::test]
async fn a_stalled_message_delays_a_stop_only_until_the_timeout() {
    let limits = Limits {
        shutdown_timeout: Duration::from_millis(100),
        linger_timeout: Duration::from_millis(50),
        ..Limits::default()
    };
    let server = Server::start(Setup { limits, ..Setup::default() }).await;
    let mut busy = in_data(&server).await;
    busy.send(b"text\r\n").await;
    server.stop.cancel();
    assert_eq!(busy.line().await.unwrap(), "421 4.4.2 Timed out");
    tokio::time::timeout(Duration::from_secs(10), server.served).await.unwrap().unwrap();
    assert!(server.accepted.lock().is_empty());
}

#[tokio::test]
async fn a_stopping_node_accepts_no_new_connection() {
    let server = Server::start(Setup::default()).await;
    server.stop.cancel();
    server.served.await.unwrap();
    assert!(tokio::net::TcpStream::connect(server.address).await.is_err());
}

#[tokio::test]
async fn a_client_that_sends_a_command_too_slowly_is_disconnected() {
    let limits = Limits { command_timeout: LONG_TIMEOUT, ..Limits::default() };
    let server = Server::start(Setup { limits, ..Setup::default() }).await;
    let mut client = greeted(&server).await;
    drip(&mut client, b"x").await;
    assert_eq!(client.line().await.unwrap(), "421 4.4.2 Timed out");
}

#[tokio::test]
async fn a_client_that_sends_a_message_too_slowly_is_disconnected() {
    let limits = Limits {
        data_timeout: LONG_TIMEOUT,
        data_idle_timeout: 10 * LONG_TIMEOUT,
        ..Limits::default()
    };
    let server = Server::start(Setup { limits, ..Setup::default() }).await;
    let mut client = in_data(&server).await;
    drip(&mut client, b"x").await;
    assert_eq!(client.line().await.unwrap(), "421 4.4.2 Timed out");
}

#[tokio::test]
async fn a_slow_client_that_never_pauses_can_send_a_large_message() {
    let limits = Limits { data_timeout: LONG_TIMEOUT, ..Limits::default() };
    let server = Server::start(Setup { limits, ..Setup::default() }).await;
    let mut client = in_data(&server).await;
    drip(&mut client, &[b'x'; 100]).await;
    client.send(b"\r\n.\r\n").await;
    assert!(client.line().await.unwrap().starts_with("250 "));
}

#[tokio::test]
async fn closed_sessions_make_room_for_new_ones() {
    let limits = Limits { sessions_max: 2, ..Limits::default() };
    let server = Server::start(Setup { limits, ..Setup::default() }).await;
    let mut first = greeted(&server).await;
    let _second = greeted(&server).await;
    let mut third = Client::connect(server.address).await;
    assert!(third.line().await.unwrap().starts_with("421 4.7.0 Too many sessions"));
    first.send(b"QUIT\r\n").await;
    first.line().await.unwrap();
    assert_eq!(first.line().await, None);
    // The server updates its count shortly after closing.
    for _ in 0..100 {
        let mut fourth = Client::connect(server.address).await;
        if fourth.line().await.unwrap().starts_with("220") {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("no new session is accepted");
}

#[tokio::test]
async fn a_missing_handshake_times_out() {
    let limits = Limits { tls_handshake_timeout: Duration::from_millis(100), ..Limits::default() };
    let server = Server::start(Setup { limits, tls: true, ..Setup::default() }).await;
    let mut client = greeted(&server).await;
    client.send(b"STARTTLS\r\n").await;
    assert!(client.line().await.unwrap().starts_with("220 2.0.0"));
    assert_eq!(client.line().await, None);
}
