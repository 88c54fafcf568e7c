//! Test helpers: a scripted server.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use mxfleet_base::config::Limits;
use mxfleet_base::smtp::{Cause, Envelope, Failure, Response, Stage};
pub(crate) use mxfleet_base::testing::{acceptor, envelope, self_signed};
use mxfleet_state::TlsPolicy;
use mxfleet_state::domains::SmtpOptions;
use openssl::ssl::{Ssl, SslContext};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_openssl::SslStream;
use tokio_rustls::TlsAcceptor;

use super::{Client, Hop, OutgoingMessage, Roots, Text};

/// What a scripted server received.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Seen {
    /// The texts as received, including the final dot.
    pub(crate) texts: Vec<String>,
    /// Number of reads from the socket.
    pub(crate) reads: usize,
    /// Number of TLS handshakes.
    pub(crate) handshakes: usize,
}

/// The TLS of a scripted server.
#[derive(Clone)]
pub(crate) enum Acceptor {
    Modern(TlsAcceptor),
    /// With the versions, ciphers and certificates of old servers.
    Old(SslContext),
}

impl From<TlsAcceptor> for Acceptor {
    fn from(acceptor: TlsAcceptor) -> Self {
        Self::Modern(acceptor)
    }
}

impl Acceptor {
    async fn accept(&self, plain: Box<dyn Stream>) -> Option<Box<dyn Stream>> {
        match self {
            Self::Modern(acceptor) => Some(Box::new(acceptor.accept(plain).await.ok()?)),
            Self::Old(context) => {
                let mut stream = SslStream::new(Ssl::new(context).unwrap(), plain).unwrap();
                Pin::new(&mut stream).accept().await.ok()?;
                Some(Box::new(stream))
            }
        }
    }
}

/// A server on loopback that plays one script for each connection, and fails the test if the client
/// sends something else. A script line is one of
///
/// - `> 250 ok`: send that line; `>> bytes` sends without a line end, with `\r` and `
/// `
/// - `~ 250 ok`: send it byte by byte
/// - `< MAIL`: expect a line that starts like this
/// - `<.`: expect a text up to the final dot
/// - `tls`: start TLS
/// - `pause`: wait, so that the next line is a packet of its own
/// - `reset`: close with RST
/// - `silence`: send nothing until the client closes
pub(crate) struct Server {
    pub(crate) address: SocketAddr,
    task: JoinHandle<Seen>,
}

impl Server {
    pub(crate) async fn start(scripts: &[&str]) -> Self {
        Self::with_tls(scripts, None).await
    }

    pub(crate) async fn with_tls(scripts: &[&str], tls: Option<Acceptor>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let scripts: Vec<String> = scripts.iter().map(|s| (*s).to_owned()).collect();
        let task = tokio::spawn(async move {
            let mut seen = Seen::default();
            for script in scripts {
                let (stream, _) = listener.accept().await.unwrap();
                stream.set_nodelay(true).unwrap();
                if script.contains("reset") {
                    stream.set_zero_linger().unwrap();
                }
                let mut peer = Peer { stream: Box::new(stream), inbox: Vec::new() };
                peer.play(&script, tls.as_ref(), &mut seen).await;
            }
            seen
        });
        Self { address, task }
    }

    /// The server as a hop with the name `mx.example.test`.
    pub(crate) fn hop(&self, tls: TlsPolicy) -> Hop {
        let smtp = SmtpOptions::default();
        Hop {
            alias_of: None,
            name: "mx.example.test".to_owned(),
            address: self.address,
            server: self.address,
            tls,
            smtp,
            is_smarthost: false,
        }
    }

    /// Wait for the end of all scripts.
    pub(crate) async fn seen(self) -> Seen {
        timeout(Duration::from_secs(20), self.task).await.expect("the scripts end").unwrap()
    }
}

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

struct Peer {
    stream: Box<dyn Stream>,
    inbox: Vec<u8>,
}

impl Peer {
    async fn play(&mut self, script: &str, tls: Option<&Acceptor>, seen: &mut Seen) {
        for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let (verb, rest) = line.split_once(' ').unwrap_or((line, ""));
            match verb {
                ">" => self.send(format!("{rest}\r\n").as_bytes()).await,
                ">>" => self.send(rest.replace("\\r", "\r").replace("\\n", "\n").as_bytes()).await,
                "~" => {
                    for byte in format!("{rest}\r\n").bytes() {
                        self.send(&[byte]).await;
                        // Makes each byte a segment of its own.
                        tokio::time::sleep(Duration::from_millis(1)).await;
                    }
                }
                "<" => {
                    let got = self.until(b"\r\n", seen).await;
                    assert!(got.starts_with(rest), "expected {rest:?}, got {got:?}");
                }
                "<." => {
                    let text = self.text(seen).await;
                    seen.texts.push(text);
                }
                "tls" => {
                    assert!(self.inbox.is_empty(), "the client spoke before the handshake");
                    let plain = std::mem::replace(&mut self.stream, Box::new(tokio::io::empty()));
                    match tls.expect("an acceptor").accept(plain).await {
                        Some(stream) => {
                            seen.handshakes += 1;
                            self.stream = stream;
                        }
                        None => return,
                    }
                }
                "silence" => while self.fill(seen).await > 0 {},
                "pause" => tokio::time::sleep(Duration::from_millis(20)).await,
                "reset" => return,
                other => panic!("no such script line: {other}"),
            }
        }
        let _ = self.stream.shutdown().await;
    }

    async fn send(&mut self, bytes: &[u8]) {
        // The client may have closed the connection. Tests check its responses.
        let _ = self.stream.write_all(bytes).await;
        let _ = self.stream.flush().await;
    }

    async fn fill(&mut self, seen: &mut Seen) -> usize {
        seen.reads += 1;
        self.inbox.reserve(64 * 1024);
        self.stream.read_buf(&mut self.inbox).await.unwrap_or(0)
    }

    async fn until(&mut self, end: &[u8], seen: &mut Seen) -> String {
        loop {
            if let Some(at) = self.inbox.windows(end.len()).position(|window| window == end) {
                let line: Vec<u8> = self.inbox.drain(..at + end.len()).collect();
                return String::from_utf8_lossy(&line).into_owned();
            }
            if self.fill(seen).await == 0 {
                return format!("(closed) {}", String::from_utf8_lossy(&self.inbox));
            }
        }
    }

    async fn text(&mut self, seen: &mut Seen) -> String {
        while self.inbox.len() < 3 && self.fill(seen).await > 0 {}
        if self.inbox.starts_with(b".\r\n") {
            return self.until(b".\r\n", seen).await;
        }
        self.until(b"\r\n.\r\n", seen).await
    }
}

/// A client that trusts `roots`, with short timeouts.
pub(crate) fn client_with(roots: &Roots, limits: Limits) -> Client {
    Client::new("client.example.test".to_owned(), Arc::new(limits), roots).unwrap()
}

/// A client with the default limits.
pub(crate) fn client() -> Client {
    client_with(&Roots::unrelated(), Limits::default())
}

/// `text` for these recipients of `envelope`.
pub(crate) fn outgoing<'a>(
    envelope: &'a Envelope,
    recipients: &'a [u32],
    text: &'static str,
) -> OutgoingMessage<'a> {
    let bytes = u64::try_from(text.len()).unwrap();
    OutgoingMessage {
        envelope,
        recipients,
        bytes,
        text: Text::Whole(text.into()),
        broke_over_tls: false,
    }
}

/// Responses in short: `rcpt 550`, `final-dot broken`, `mail unsupported 5.6.7`, `untried`.
pub(crate) fn short(responses: &[Response]) -> Vec<String> {
    let one = |response: &Response| match response {
        Response::Accepted { stage, reply }
        | Response::Failed(Failure { stage, reply: Some(reply), .. }) => {
            format!("{stage} {}", reply.code)
        }
        Response::Failed(Failure {
            stage: Stage::FinalDot, cause: Cause::Garbled, text, ..
        }) => {
            format!("final-dot unclear {text}")
        }
        Response::Failed(Failure { stage, cause, .. }) if cause.is_broken() => {
            format!("{stage} broken")
        }
        Response::Failed(Failure { stage, status, .. }) => format!("{stage} unsupported {status}"),
        Response::NotTried => "untried".to_owned(),
    };
    responses.iter().map(one).collect()
}
