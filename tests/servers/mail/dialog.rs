//! The SMTP dialog of a server that accepts everything, unless its script decides otherwise.

use std::io;

use memchr::memmem;

use super::wire::{Acceptor, Wire};

/// A step of the session, before the server replies.
#[derive(Debug)]
pub enum Step<'a> {
    /// A new connection.
    Connect,
    /// EHLO or HELO with the name of the client.
    Hello(&'a str),
    /// The argument of MAIL.
    Mail(&'a str),
    /// The argument of RCPT.
    Rcpt(&'a str),
    Data,
    /// The final dot.
    Dot,
    /// Any other command, by its verb in upper case.
    Other(&'a str),
}

/// The reaction of a script to a step.
#[derive(Debug)]
pub enum Action {
    /// The default reply, which accepts.
    Default,
    /// This reply. One with 2xx or 3xx accepts.
    Reply(String),
    /// This reply, after which the server closes the connection.
    Last(String),
    /// These bytes instead of a reply line.
    Raw(Vec<u8>),
    /// Close the connection, and send none of the replies that wait.
    Drop,
}

/// What a server does in one session.
pub trait Script: Send {
    /// Decides about a step. It may take its time, and use the connection.
    fn act(
        &mut self,
        step: &Step<'_>,
        session: &mut Session,
    ) -> impl Future<Output = Action> + Send;

    /// Returns the keywords of the default reply to EHLO.
    fn keywords(&self, session: &Session) -> Vec<String>;

    /// Returns the TLS for STARTTLS, if the server has that.
    fn tls(&self) -> Option<Acceptor> {
        None
    }
}

/// The state of a session.
pub struct Session {
    pub wire: Wire,
    /// The last command, as it came.
    pub line: String,
    /// The argument of the accepted MAIL command.
    pub mail: String,
    /// The arguments of the accepted RCPT commands.
    pub rcpt: Vec<String>,
    /// At the final dot, the text without dot-stuffing.
    pub text: Vec<u8>,
}

/// Runs a session until one side ends it. The result is `Ok` after QUIT.
pub async fn converse(wire: Wire, script: &mut impl Script) -> io::Result<()> {
    let (line, mail, rcpt, text) = Default::default();
    let mut session = Session { wire, line, mail, rcpt, text };
    session.answer(script, Step::Connect, "220 sink.test ESMTP").await?;
    loop {
        let line = session.wire.line().await?;
        session.line.clone_from(&line);
        let (verb, argument) = line.split_once(' ').unwrap_or((&line, ""));
        let path = argument.split_once(':').map_or(argument, |(_, rest)| rest).trim();
        match verb.to_ascii_uppercase().as_str() {
            "EHLO" | "HELO" => session.hello(script, argument).await?,
            "MAIL" => {
                session.forget();
                if session.answer(script, Step::Mail(path), "250 2.1.0 ok").await? {
                    session.mail = path.to_owned();
                }
            }
            "RCPT" => {
                if session.answer(script, Step::Rcpt(path), "250 2.1.5 ok").await? {
                    session.rcpt.push(path.to_owned());
                }
            }
            "DATA" => session.data(script).await?,
            "QUIT" => {
                session.answer(script, Step::Other("QUIT"), "221 2.0.0 bye").await?;
                return session.wire.flush().await;
            }
            // This is the start of a PROXY header. Replies to its binary rest would vary.
            "" => return Err(io::ErrorKind::InvalidData.into()),
            verb => session.other(script, verb).await?,
        }
    }
}

impl Session {
    /// Returns the addresses of the accepted recipients.
    pub fn recipients(&self) -> Vec<String> {
        self.rcpt.iter().map(|argument| address(argument).to_owned()).collect()
    }

    async fn hello(&mut self, script: &mut impl Script, client: &str) -> io::Result<()> {
        self.forget();
        let mut lines = [vec!["sink.test".to_owned()], script.keywords(self)].concat();
        let last = lines.pop().unwrap_or_default();
        let first: String = lines.iter().map(|line| format!("250-{line}\r\n")).collect();
        self.answer(script, Step::Hello(client), &format!("{first}250 {last}")).await.map(drop)
    }

    async fn data(&mut self, script: &mut impl Script) -> io::Result<()> {
        let usual =
            if self.rcpt.is_empty() { "554 5.5.1 no valid recipients" } else { "354 go on" };
        if self.answer(script, Step::Data, usual).await? {
            self.text = unstuffed(&self.wire.text().await?);
            self.answer(script, Step::Dot, "250 2.0.0 taken").await?;
            self.forget();
        }
        Ok(())
    }

    async fn other(&mut self, script: &mut impl Script, verb: &str) -> io::Result<()> {
        let tls = if verb == "STARTTLS" { script.tls() } else { None };
        let usual = match verb {
            "RSET" | "NOOP" => "250 2.0.0 ok",
            _ if tls.is_some() => "220 2.0.0 go ahead",
            _ => "502 5.5.1 what",
        };
        if self.answer(script, Step::Other(verb), usual).await? && verb != "NOOP" {
            self.forget();
            if let Some(tls) = tls {
                self.wire.start_tls(&tls).await?;
            }
        }
        Ok(())
    }

    fn forget(&mut self) {
        self.mail.clear();
        self.rcpt.clear();
    }

    /// Replies to a step. Returns whether the reply accepts it.
    async fn answer(
        &mut self,
        script: &mut impl Script,
        step: Step<'_>,
        usual: &str,
    ) -> io::Result<bool> {
        let closed = Err(io::ErrorKind::ConnectionAborted.into());
        let line = match script.act(&step, self).await {
            Action::Default => usual.to_owned(),
            Action::Reply(line) => line,
            Action::Last(line) => {
                self.wire.push(format!("{line}\r\n").as_bytes());
                return self.wire.flush().await.and(closed);
            }
            Action::Raw(bytes) => {
                self.wire.push(&bytes);
                return Ok(false);
            }
            Action::Drop => return closed,
        };
        self.wire.push(format!("{line}\r\n").as_bytes());
        Ok(line.starts_with(['2', '3']))
    }
}

/// Returns the address in the argument of MAIL or RCPT.
pub fn address(argument: &str) -> &str {
    argument.strip_prefix('<').and_then(|rest| rest.split('>').next()).unwrap_or(argument)
}

/// Removes the final dot, and the dots that the client has added (RFC 5321 section 4.5.2).
fn unstuffed(wire: &[u8]) -> Vec<u8> {
    let wire = &wire[..wire.len() - 3];
    let mut text = Vec::with_capacity(wire.len());
    let mut rest = wire.strip_prefix(b".").unwrap_or(wire);
    while let Some(at) = memmem::find(rest, b"\r\n.") {
        text.extend_from_slice(&rest[..at + 2]);
        rest = &rest[at + 3..];
    }
    text.extend_from_slice(rest);
    text
}
