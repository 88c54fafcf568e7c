//! Examines a server step by step, as a sender would see it, without sending a message.

use std::time::Duration;

use mxfleet_base::smtp::{Address, Failure, Reply, Response, Stage, printable};
use mxfleet_state::TlsPolicy;
use mxfleet_state::domains::Extension::{Ehlo, StartTls};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use super::capabilities::Capabilities;
use super::connect::{ConnectEvent, OpenError};
use super::connection::Connection;
use super::socket::Socket;
use super::wire::Wire;
use super::{Client, Hop};
use crate::health::Workarounds;

/// The most characters of a server's reply that a finding shows.
const FINDING_CHARS_MAX: usize = 300;

/// The remark about a server that rejects `MAIL FROM:<>`.
pub(super) const BOUNCES_REJECTED: &str =
    "the server rejects bounces, which RFC 5321 section 4.5.5 does not allow";

/// A step in the test of a mail server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum DialogStep {
    /// The server is looked up in DNS.
    Resolve,
    /// The TCP connection is opened.
    Connect,
    Banner,
    /// The client sends EHLO or HELO.
    Helo,
    /// The client sends STARTTLS and performs the TLS handshake.
    StartTls,
    Certificate,
    /// The client sends `MAIL FROM:<>`.
    Mail,
    Rcpt,
    Quit,
}

/// What the result of a step in the test of a server means for mail.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum Grade {
    Good,
    /// Mail is delivered, but something could be better.
    Fair,
    /// Mail is not delivered.
    Bad,
}

/// The result of one step in the test of a server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    pub step: DialogStep,
    /// What the result of the step means for mail.
    pub grade: Grade,
    /// The server's reply or a description, without control characters. It is not trusted.
    pub text: String,
}

impl Finding {
    /// Creates a finding. Long text is truncated, and unprintable characters are replaced.
    pub fn new(step: DialogStep, grade: Grade, text: &str) -> Self {
        let start: String = text.chars().take(FINDING_CHARS_MAX).collect();
        Self { step, grade, text: printable(&start) }
    }
}

/// The recipient that the test of a server asks about, and how the response is graded.
#[derive(Clone, Copy)]
pub struct RecipientProbe<'a> {
    /// The recipient of RCPT TO.
    pub recipient: &'a Address,
    /// Grades the server's response, and adds a remark if the reply does not explain the grade.
    pub judge: &'a (dyn Fn(&Response) -> (Grade, Option<&'static str>) + Sync),
}

impl Client {
    /// Examines the server at `hop` within the time limit, and sends each finding as soon as it is
    /// known. The dialog ends after RCPT TO.
    pub async fn examine(
        &self,
        hop: &Hop,
        question: &RecipientProbe<'_>,
        within: Duration,
        findings: &mpsc::Sender<Finding>,
    ) {
        let examination = Examination { client: self, hop, findings };
        if tokio::time::timeout(within, examination.run(question)).await.is_err() {
            let text = format!("timed out after {} seconds", within.as_secs());
            examination.report(DialogStep::Quit, Grade::Bad, &text);
        }
    }
}

struct Examination<'a> {
    client: &'a Client,
    hop: &'a Hop,
    findings: &'a mpsc::Sender<Finding>,
}

impl Examination<'_> {
    fn report(&self, step: DialogStep, grade: Grade, text: &str) {
        // The channel has room for all steps. An error means that the receiver was dropped.
        let _ = self.findings.try_send(Finding::new(step, grade, text));
    }

    fn must_be_secure(&self) -> bool {
        self.hop.tls != TlsPolicy::Opportunistic
    }

    async fn run(&self, question: &RecipientProbe<'_>) {
        // The connection accepts any certificate so that the test can continue. The certificate is
        // examined separately.
        let any = Hop { tls: TlsPolicy::Opportunistic, ..self.hop.clone() };
        let mut workarounds = Workarounds::default();
        let opened = loop {
            let is_first = workarounds == Workarounds::default();
            let observer = |progress: ConnectEvent<'_>| {
                if is_first || matches!(progress, ConnectEvent::Encrypted(_)) {
                    self.observe(&progress);
                }
            };
            match self.client.open(&any, workarounds, None, &observer).await {
                Err(OpenError::Ehlo(failure)) if !workarounds.disables(Ehlo) => {
                    let why = format!("{}: mail is sent after HELO", failure.text);
                    self.report(DialogStep::Helo, Grade::Fair, &why);
                    workarounds = workarounds.without(Ehlo);
                }
                Err(OpenError::Tls(fault))
                    if fault.kind == super::tls::TlsFaultKind::Old && !workarounds.old_tls =>
                {
                    self.report(DialogStep::StartTls, Grade::Fair, &fault.why);
                    workarounds.old_tls = true;
                }
                Err(OpenError::Tls(fault))
                    if !self.must_be_secure() && !workarounds.disables(StartTls) =>
                {
                    let why = format!("{}: mail is sent without encryption", fault.why);
                    self.report(DialogStep::StartTls, Grade::Fair, &why);
                    workarounds = workarounds.without(StartTls);
                }
                opened => break opened,
            }
        };
        match opened {
            Ok(opened) => {
                let connection = Connection::new(self.client.clone(), any, opened);
                self.ask(connection, question).await;
            }
            Err(OpenError::Final(failure) | OpenError::Ehlo(failure)) => {
                let grade = failure.reply.as_ref().map_or(Grade::Bad, grade_of);
                self.report(step(failure.stage), grade, &failure.text);
            }
            Err(OpenError::Tls(fault)) => self.report(DialogStep::StartTls, Grade::Bad, &fault.why),
        }
    }

    fn observe(&self, progress: &ConnectEvent<'_>) {
        match progress {
            ConnectEvent::Connected => {
                self.report(DialogStep::Connect, Grade::Good, &self.hop.address.to_string());
            }
            ConnectEvent::Banner(banner) => {
                self.report(DialogStep::Banner, Grade::Good, &banner.to_string())
            }
            ConnectEvent::Extensions(capabilities) => {
                let (grade, offers) = describe_extensions(capabilities);
                self.report(DialogStep::Helo, grade, &offers);
                match (capabilities.starttls || self.hop.has_implicit_tls(), self.must_be_secure())
                {
                    (true, _) => {}
                    (false, true) => self.report(DialogStep::StartTls, Grade::Bad, "not offered"),
                    (false, false) => {
                        let text = "not offered: mail is sent without encryption";
                        self.report(DialogStep::StartTls, Grade::Fair, text);
                    }
                }
            }
            ConnectEvent::Encrypted(wire) => self.examine_tls(wire),
            ConnectEvent::Sent(_) | ConnectEvent::Received(_) | ConnectEvent::TlsFailed(_) => {}
        }
    }

    fn examine_tls(&self, wire: &Wire) {
        match wire.socket() {
            Socket::Plain(_) => return,
            #[cfg(feature = "testing")]
            Socket::Simulated(_) => return,
            Socket::Tls(_) => {
                self.report(DialogStep::StartTls, Grade::Good, &describe_tls_version(wire));
            }
            Socket::OldTls(_) => {
                let what = format!("{} with an outdated cipher", describe_tls_version(wire));
                self.report(DialogStep::StartTls, Grade::Fair, &what);
            }
        }
        let (grade, finding) = match self.client.tls.verify(&wire.socket().chain(), self.hop) {
            Ok(name) => (Grade::Good, format!("valid for {name}")),
            Err(why) if self.hop.tls.verifies_certificate() => (Grade::Bad, why),
            Err(why) => (Grade::Fair, why),
        };
        self.report(DialogStep::Certificate, grade, &finding);
    }

    async fn ask(&self, mut connection: Connection, question: &RecipientProbe<'_>) {
        let mut response = connection.verify(question.recipient).await;
        let stage = |response: &Response| response.failure().map_or(Stage::Rcpt, |one| one.stage);
        if response.failure().is_some_and(rejects_sender) {
            // A server that rejects the null sender may still accept other mail.
            let sender = format!("postmaster@{}", self.client.hostname);
            if let Ok(sender) = Address::parse(&sender, false) {
                let text = format!("{} ({BOUNCES_REJECTED})", response.text());
                self.report(DialogStep::Mail, Grade::Fair, &text);
                response = connection.verify_from(Some(sender), question.recipient).await;
            }
        } else if stage(&response) != Stage::Mail {
            self.report(DialogStep::Mail, Grade::Good, "MAIL FROM:<> is accepted");
        }
        let (grade, remark) = (question.judge)(&response);
        let text = match remark {
            Some(remark) => format!("{} ({remark})", response.text()),
            None => response.text(),
        };
        self.report(step(stage(&response)), grade, &text);
        if connection.quit().await {
            self.report(DialogStep::Quit, Grade::Good, "nothing was sent");
        }
    }
}

fn rejects_sender(failure: &Failure) -> bool {
    failure.stage == Stage::Mail && failure.reply.as_ref().is_some_and(Reply::is_permanent)
}

/// Returns the grade of a reply. Temporary rejections are fair, because mail is delivered later.
pub(super) fn grade_of(reply: &Reply) -> Grade {
    match reply {
        reply if reply.is_positive() => Grade::Good,
        reply if reply.is_transient() => Grade::Fair,
        _ => Grade::Bad,
    }
}

/// Grades and lists the offered extensions that matter for mail.
fn describe_extensions(capabilities: &Capabilities) -> (Grade, String) {
    let mut offers = Vec::new();
    for (offered, word) in [
        (capabilities.starttls, "STARTTLS"),
        (capabilities.pipelining, "PIPELINING"),
        (capabilities.eight_bit_mime, "8BITMIME"),
        (capabilities.smtputf8, "SMTPUTF8"),
        (capabilities.dsn, "DSN"),
    ] {
        offers.extend(offered.then_some(word));
    }
    match offers[..] {
        [] => (Grade::Fair, "no extensions".to_owned()),
        _ => (Grade::Good, format!("offers {}", offers.join(", "))),
    }
}

fn step(stage: Stage) -> DialogStep {
    match stage {
        Stage::Queue => DialogStep::Resolve,
        Stage::Connect => DialogStep::Connect,
        Stage::Banner => DialogStep::Banner,
        Stage::Helo => DialogStep::Helo,
        Stage::StartTls => DialogStep::StartTls,
        Stage::Mail => DialogStep::Mail,
        Stage::Rcpt | Stage::Data | Stage::FinalDot => DialogStep::Rcpt,
    }
}

/// Returns the TLS version of the connection as text, or "no TLS".
pub(super) fn describe_tls_version(wire: &Wire) -> String {
    wire.socket().tls_version().map_or("no TLS".to_owned(), |version| format!("TLS {version}"))
}
