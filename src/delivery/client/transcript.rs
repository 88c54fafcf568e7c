//! Records a dialog with a server line by line, without sending a message.

use std::time::Duration;

use mxfleet_base::smtp::{Failure, Reply, Response, Stage};
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::connect::{ConnectEvent, Observer};
use super::examine::{BOUNCES_REJECTED, Grade, RecipientProbe, describe_tls_version, grade_of};
use super::{Client, Hop};

/// Maximum number of recorded lines.
const LINES_MAX: usize = 80;

/// Who has written a line in the transcript of an SMTP dialog.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Speaker {
    /// This node sent the line to the server.
    Node,
    Server,
    /// The line is a comment about the connection, and was not sent.
    Note,
}

/// A line in the transcript of an SMTP dialog.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TranscriptLine {
    /// Whether the line comes from this node or from the server, or is a comment.
    pub by: Speaker,
    /// The text without line end. It is not trusted, and may contain control characters.
    pub line: String,
    /// What the reply means for mail; set on its last line.
    pub grade: Option<Grade>,
}

impl Client {
    /// Runs and records a dialog with the server at `hop`: connects like [`Client::connect`], then
    /// sends `MAIL FROM:<>`, RCPT TO and QUIT. No message is sent. `within` limits the total time.
    pub async fn transcript(
        &self,
        hop: &Hop,
        question: &RecipientProbe<'_>,
        within: Duration,
    ) -> Vec<TranscriptLine> {
        let dialog = TranscriptRecorder::default();
        let observer = |progress: ConnectEvent<'_>| dialog.observe(&progress);
        match timeout(within, self.run_dialog(hop, question, &dialog, &observer)).await {
            Ok(Ok(())) => {}
            // The reply that caused the failure is already in the transcript.
            Ok(Err(Failure { reply: Some(_), .. })) => {}
            Ok(Err(failure)) => dialog.add(Speaker::Note, &failure.text, Some(Grade::Bad)),
            Err(_) => {
                let text = format!("timed out after {} seconds", within.as_secs());
                dialog.add(Speaker::Note, &text, Some(Grade::Bad));
            }
        }
        dialog.lines.into_inner()
    }

    async fn run_dialog(
        &self,
        hop: &Hop,
        question: &RecipientProbe<'_>,
        dialog: &TranscriptRecorder,
        observer: Observer<'_>,
    ) -> Result<(), Failure> {
        let mut wire =
            self.open_with_fallbacks(hop, self.known_workarounds(hop), None, observer).await?.wire;
        let own = format!("postmaster@{}", self.hostname);
        for sender in ["", own.as_str()] {
            let mail = format!("MAIL FROM:<{sender}>\r\n");
            let reply = self.send_command(&mut wire, &mail, Stage::Mail, observer).await?;
            if reply.is_positive() {
                let rcpt = format!("RCPT TO:<{}>\r\n", question.recipient);
                let reply = self.send_command(&mut wire, &rcpt, Stage::Rcpt, observer).await?;
                dialog.regrade_last_reply((question.judge)(&Response::from_reply(
                    Stage::Rcpt,
                    reply,
                )));
                break;
            }
            if !reply.is_permanent() {
                break;
            }
            if sender.is_empty() {
                dialog.regrade_last_reply((Grade::Fair, Some(BOUNCES_REJECTED)));
            }
        }
        // Some servers close the connection instead of replying, which does not matter.
        let _ = self.send_command(&mut wire, "QUIT\r\n", Stage::Rcpt, observer).await;
        wire.close().await;
        Ok(())
    }
}

/// Collects the lines of a transcript while the dialog runs.
#[derive(Default)]
struct TranscriptRecorder {
    lines: Mutex<Vec<TranscriptLine>>,
}

impl TranscriptRecorder {
    fn observe(&self, progress: &ConnectEvent<'_>) {
        match progress {
            ConnectEvent::Sent(line) => self.add(Speaker::Node, line, None),
            ConnectEvent::Received(reply) => self.add_reply(reply),
            ConnectEvent::Encrypted(wire) => {
                let text = format!("{} from now on", describe_tls_version(wire));
                self.add(Speaker::Note, &text, Some(Grade::Good));
            }
            ConnectEvent::TlsFailed(why) => {
                let text = format!("{why}: retrying without encryption");
                self.add(Speaker::Note, &text, Some(Grade::Fair));
            }
            ConnectEvent::Connected | ConnectEvent::Banner(_) | ConnectEvent::Extensions(_) => {}
        }
    }

    fn add(&self, by: Speaker, line: &str, grade: Option<Grade>) {
        let mut lines = self.lines.lock();
        if lines.len() < LINES_MAX || grade.is_some() {
            lines.push(TranscriptLine { by, line: line.to_owned(), grade });
        }
    }

    /// Replaces the grade of the last reply, and adds the remark as a note.
    fn regrade_last_reply(&self, (grade, remark): (Grade, Option<&'static str>)) {
        let mut lines = self.lines.lock();
        if let Some(last) = lines.last_mut() {
            last.grade = Some(grade);
        }
        drop(lines);
        if let Some(remark) = remark {
            self.add(Speaker::Note, remark, None);
        }
    }

    fn add_reply(&self, reply: &Reply) {
        let mut text = Vec::new();
        reply.write_to(&mut text);
        let text = String::from_utf8_lossy(&text);
        let last = reply.lines.len().saturating_sub(1);
        for (place, line) in text.lines().enumerate() {
            let grade = (place == last).then(|| grade_of(reply));
            self.add(Speaker::Server, line, grade);
        }
    }
}

#[cfg(test)]
mod tests {
    use mxfleet_base::smtp::Address;
    use mxfleet_state::TlsPolicy;
    use test_servers::mail::Playback;

    use super::super::testing::client;
    use super::*;
    use crate::client::testing::AsHop as _;

    const OFFER: &str = "> 220 mx\n< EHLO\n> 250-mx\n> 250 STARTTLS\n";
    const BROKEN: &str = "< STARTTLS\n> 220 go\n> this is not TLS at all";

    async fn lines(server: &Playback, tls: TlsPolicy) -> Vec<(Speaker, String, Option<Grade>)> {
        let postmaster = Address::parse("postmaster@example.test", false).unwrap();
        let within = Duration::from_secs(20);
        let judge = |_: &Response| (Grade::Fair, Some("a remark"));
        let question = RecipientProbe { recipient: &postmaster, judge: &judge };
        let lines = client().transcript(&server.hop(tls), &question, within).await;
        lines.into_iter().map(|line| (line.by, line.line, line.grade)).collect()
    }

    #[tokio::test]
    async fn a_dialog_continues_without_tls_like_a_delivery() {
        let clear = "< MAIL FROM:<>\n> 250 ok\n< RCPT TO:<postmaster@example.test>\n> 450 busy\n\
                     < QUIT\n> 221 bye";
        let scripts = [format!("{OFFER}{BROKEN}"), format!("{OFFER}{clear}")];
        let server = Playback::start(&scripts.each_ref().map(|script| script.as_str()));
        let lines = lines(&server, TlsPolicy::Opportunistic).await;
        let (last, note) = (&lines[lines.len() - 4..], &lines[6]);
        assert_eq!(last[0].1, "450 busy", "{lines:?}");
        assert_eq!(last[0].2, Some(Grade::Fair));
        let after = last[1..].iter().map(|(_, line, _)| &**line);
        assert_eq!(after.collect::<Vec<_>>(), ["a remark", "QUIT", "221 bye"]);
        assert_eq!((note.0, note.2), (Speaker::Note, Some(Grade::Fair)), "{lines:?}");
        assert!(note.1.ends_with(": retrying without encryption"), "{lines:?}");
        server.played().await;
    }

    #[tokio::test]
    async fn a_dialog_ends_if_required_tls_fails() {
        let server = Playback::start(&[&format!("{OFFER}{BROKEN}")]);
        let lines = lines(&server, TlsPolicy::Require).await;
        let last = lines.last().unwrap();
        assert_eq!((last.0, last.2), (Speaker::Note, Some(Grade::Bad)), "{lines:?}");
        assert!(last.1.starts_with("TLS is required for this domain: "), "{lines:?}");
        assert!(lines.iter().all(|(_, line, _)| !line.starts_with("MAIL")), "{lines:?}");
    }
}
