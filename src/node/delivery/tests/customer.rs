//! A customer's server whose replies the tests control.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

/// How it behaves; can be changed at any time.
#[derive(Debug, Clone, Default)]
pub(super) struct Manners {
    /// Sent instead of a greeting, before it closes.
    pub(super) greeting: Option<&'static str>,
    /// It accepts connections, and sends nothing.
    pub(super) is_silent: bool,
    /// The number of the only connection that it refuses, counted from 1.
    pub(super) refuses: Option<usize>,
    /// A line of its answer to EHLO.
    pub(super) offer: Option<&'static str>,
    /// It closes instead of answering the final dot, though it keeps the message.
    pub(super) forgets_to_answer: bool,
    /// The reply to MAIL instead of 250.
    pub(super) mail: Option<&'static str>,
    /// That reply is only for commands that contain this.
    pub(super) mail_word: &'static str,
    /// Replies to RCPT, by the beginning of the address.
    pub(super) rcpt: BTreeMap<&'static str, &'static str>,
    /// The reply to DATA instead of 354.
    pub(super) data: Option<&'static str>,
    /// The reply to a text that contains the first of these, which is not accepted then.
    pub(super) text: Option<(&'static str, &'static str)>,
    /// The number of recipients in a transaction before it replies 451 to the others.
    pub(super) recipients_max: Option<usize>,
    /// The number of messages on a connection before it closes without a reply.
    pub(super) messages_max: Option<usize>,
    /// How long it thinks about a message.
    pub(super) pause: Duration,
}

impl Manners {
    fn reply_to_mail(&self, command: &str) -> &'static str {
        self.mail.filter(|_| command.contains(self.mail_word)).unwrap_or("250 2.1.0 ok")
    }
}

#[derive(Debug, Default)]
pub(super) struct Seen {
    /// Recipients and text of each message taken.
    pub(super) taken: Vec<(Vec<String>, String)>,
    /// MAIL and RCPT commands, as they came.
    pub(super) commands: Vec<String>,
    /// Recipients of each message, by how often it was offered.
    pub(super) offered: BTreeMap<String, usize>,
    pub(super) connections: usize,
    pub(super) open: usize,
    pub(super) open_max: usize,
    pub(super) quits: usize,
}

#[derive(Clone)]
pub(super) struct CustomerServer {
    pub(super) address: SocketAddr,
    pub(super) manners: Arc<Mutex<Manners>>,
    pub(super) seen: Arc<Mutex<Seen>>,
    closed: CancellationToken,
}

impl CustomerServer {
    pub(super) async fn start(manners: Manners) -> Self {
        Self::start_at(super::free_address(), manners).await
    }

    pub(super) async fn start_at(address: SocketAddr, manners: Manners) -> Self {
        let listener = TcpListener::bind(address).await.unwrap();
        let server = Self {
            address: listener.local_addr().unwrap(),
            manners: Arc::new(Mutex::new(manners)),
            seen: Arc::default(),
            closed: CancellationToken::new(),
        };
        let serving = server.clone();
        tokio::spawn(async move {
            loop {
                let (stream, _) = tokio::select! {
                    accepted = listener.accept() => accepted.unwrap(),
                    () = serving.closed.cancelled() => return,
                };
                let one = serving.clone();
                tokio::spawn(async move { one.connection(stream).await });
            }
        });
        server
    }

    pub(super) fn behave(&self, change: impl FnOnce(&mut Manners)) {
        change(&mut self.manners.lock());
    }

    /// Take no more connections, and drop those there are.
    pub(super) fn close(&self) {
        self.closed.cancel();
    }

    pub(super) fn taken(&self) -> usize {
        self.seen.lock().taken.len()
    }

    /// Every recipient of every message taken, in order of address.
    pub(super) fn recipients(&self) -> Vec<String> {
        let seen = self.seen.lock();
        let mut all: Vec<String> = seen.taken.iter().flat_map(|(to, _)| to.clone()).collect();
        all.sort();
        all
    }

    async fn connection(&self, stream: TcpStream) {
        let number = {
            let mut seen = self.seen.lock();
            seen.connections += 1;
            seen.open += 1;
            seen.open_max = seen.open_max.max(seen.open);
            seen.connections
        };
        let has_quit = tokio::select! {
            ended = self.talk(stream, number) => ended.unwrap_or(false),
            () = self.closed.cancelled() => false,
        };
        self.seen.lock().open -= usize::from(!has_quit);
    }

    /// Returns whether the client has sent QUIT.
    async fn talk(&self, stream: TcpStream, number: usize) -> std::io::Result<bool> {
        stream.set_nodelay(true)?;
        let (read, mut write) = stream.into_split();
        let mut lines = BufReader::new(read).lines();
        let Manners { greeting, refuses, is_silent, .. } = *self.manners.lock();
        if is_silent {
            return lines.next_line().await.map(|_| false);
        }
        let greeting = greeting.or((refuses == Some(number)).then_some("421 4.3.2 busy"));
        write.write_all(format!("{}\r\n", greeting.unwrap_or("220 here")).as_bytes()).await?;
        if greeting.is_some() {
            return Ok(false);
        }
        let mut to = Vec::new();
        let mut messages = 0;
        while let Some(line) = lines.next_line().await? {
            let manners = self.manners.lock().clone();
            if line.starts_with("MAIL") || line.starts_with("RCPT") {
                self.seen.lock().commands.push(line.clone());
            }
            let reply = match line.split_at_checked(4).map_or("", |(verb, _)| verb) {
                "EHLO" => {
                    let offer = manners.offer.unwrap_or("8BITMIME");
                    format!("250-here\r\n250-PIPELINING\r\n250 {offer}")
                }
                "MAIL" => manners.reply_to_mail(&line).to_owned(),
                "RCPT" => self.recipient(&manners, &line, &mut to),
                "DATA" if manners.data.is_some() => manners.data.unwrap_or_default().to_owned(),
                "DATA" if to.is_empty() => "554 5.5.1 no valid recipients".to_owned(),
                "DATA" => {
                    write.write_all(b"354 go on\r\n").await?;
                    let Some(text) = read_text(&mut lines).await? else { return Ok(false) };
                    // Stands for a server that scans for viruses.
                    tokio::time::sleep(manners.pause).await;
                    let refused = manners.text.filter(|(part, _)| text.contains(part));
                    if let Some((_, reply)) = refused {
                        to.clear();
                        write.write_all(format!("{reply}\r\n").as_bytes()).await?;
                        if reply.starts_with("421") {
                            return Ok(false);
                        }
                        continue;
                    }
                    self.seen.lock().taken.push((std::mem::take(&mut to), text));
                    messages += 1;
                    if self.manners.lock().forgets_to_answer {
                        return Ok(false);
                    }
                    "250 2.0.0 taken".to_owned()
                }
                "QUIT" => {
                    {
                        let mut seen = self.seen.lock();
                        seen.quits += 1;
                        seen.open -= 1; // the next connection may come before this one has ended
                    }
                    write.write_all(b"221 2.0.0 bye\r\n").await?;
                    return Ok(true);
                }
                _ => {
                    to.clear();
                    "250 2.0.0 ok".to_owned()
                }
            };
            write.write_all(format!("{reply}\r\n").as_bytes()).await?;
            if reply.starts_with("421") || manners.messages_max.is_some_and(|max| messages >= max) {
                return Ok(false);
            }
        }
        Ok(false)
    }

    fn recipient(&self, manners: &Manners, line: &str, to: &mut Vec<String>) -> String {
        let address = line.split(['<', '>']).nth(1).unwrap_or_default().to_owned();
        *self.seen.lock().offered.entry(address.clone()).or_default() += 1;
        let refusal = manners.rcpt.iter().find(|(start, _)| address.starts_with(**start));
        match refusal {
            Some((_, reply)) => (*reply).to_owned(),
            None if manners.recipients_max.is_some_and(|max| to.len() >= max) => {
                "451 4.3.0 later".to_owned()
            }
            None => {
                to.push(address);
                "250 2.1.5 ok".to_owned()
            }
        }
    }
}

/// The text up to the final dot. `None` if the client closes before that.
async fn read_text(
    lines: &mut Lines<impl AsyncBufRead + Unpin>,
) -> std::io::Result<Option<String>> {
    let mut text = String::new();
    while let Some(line) = lines.next_line().await? {
        if line == "." {
            return Ok(Some(text));
        }
        text.extend([line.as_str(), "\n"]);
    }
    Ok(None)
}
