//! A script that lists both sides of a session, for the tests of the SMTP client.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::wire::{Acceptor, Wire};
use super::{ANYWHERE, bind};

/// What a server has received while it played its scripts.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Played {
    /// The texts as received, including the final dot.
    pub texts: Vec<String>,
    /// The number of reads from the socket.
    pub reads: usize,
    /// The number of TLS handshakes.
    pub handshakes: usize,
}

/// A server on loopback that plays one script for each connection, and fails the test if the client
/// sends something else. A script line is one of
///
/// - `> 250 ok`: send that line
/// - `>> bytes`: send them without a line end, with `\r` and `\n` replaced
/// - `~ 250 ok`: send the line byte by byte
/// - `< MAIL`: expect a line that starts like this
/// - `<.`: expect a text up to the final dot
/// - `tls`: start TLS
/// - `pause`: wait, so that the next line is a packet of its own
/// - `reset`: close with RST
/// - `silence`: send nothing until the client closes
pub struct Playback {
    pub address: SocketAddr,
    task: JoinHandle<Played>,
}

impl Playback {
    pub fn start(scripts: &[&str]) -> Self {
        Self::with_tls(scripts, None)
    }

    pub fn with_tls(scripts: &[&str], tls: Option<Acceptor>) -> Self {
        let listener = bind(ANYWHERE);
        let address = listener.local_addr().unwrap();
        let scripts: Vec<String> = scripts.iter().map(ToString::to_string).collect();
        let task = tokio::spawn(async move {
            let mut played = Played::default();
            for script in scripts {
                let (stream, _) = listener.accept().await.unwrap();
                if script.contains("reset") {
                    stream.set_zero_linger().unwrap();
                }
                let mut wire = Wire::new(stream);
                play(&mut wire, &script, tls.as_ref(), &mut played).await;
                played.reads += wire.reads;
            }
            played
        });
        Self { address, task }
    }

    /// Waits for the end of all scripts.
    pub async fn played(self) -> Played {
        timeout(Duration::from_secs(20), self.task).await.expect("the scripts end").unwrap()
    }
}

async fn play(wire: &mut Wire, script: &str, tls: Option<&Acceptor>, played: &mut Played) {
    for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (verb, rest) = line.split_once(' ').unwrap_or((line, ""));
        match verb {
            ">" => send(wire, format!("{rest}\r\n").as_bytes()).await,
            ">>" => send(wire, rest.replace("\\r", "\r").replace("\\n", "\n").as_bytes()).await,
            "~" => {
                for byte in format!("{rest}\r\n").bytes() {
                    send(wire, &[byte]).await;
                    // The pause makes each byte a segment of its own.
                    sleep(Duration::from_millis(1)).await;
                }
            }
            "<" => {
                let got = wire.line().await.map(|line| line + "\r\n");
                let got = got.unwrap_or_else(|_| closed(wire));
                assert!(got.starts_with(rest), "expected {rest:?}, got {got:?}");
            }
            "<." => {
                let text = wire.text().await.map(|text| String::from_utf8_lossy(&text).into());
                played.texts.push(text.unwrap_or_else(|_| closed(wire)));
            }
            "tls" => match wire.start_tls(tls.expect("an acceptor")).await {
                Ok(()) => played.handshakes += 1,
                Err(_) => return,
            },
            "silence" => _ = wire.silence().await,
            "pause" => sleep(Duration::from_millis(20)).await,
            "reset" => return,
            other => panic!("no such script line: {other}"),
        }
    }
    wire.close().await;
}

/// Describes a connection that the client has closed, with what it had sent last.
fn closed(wire: &Wire) -> String {
    format!("(closed) {}", String::from_utf8_lossy(&wire.input))
}

async fn send(wire: &mut Wire, bytes: &[u8]) {
    wire.push(bytes);
    // The client may have closed the connection. Tests check its responses.
    let _ = wire.flush().await;
}
