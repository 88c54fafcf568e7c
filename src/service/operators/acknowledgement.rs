//! Builds the automatic reply to the author of a message to a role address (RFC 3834). This module
//! does no I/O.

use mxfleet_base::smtp::{Address, Role, field};

use super::{Mail, subject};

/// The local parts of automated senders, which get no reply (RFC 3834 section 2 and common
/// practice).
const AUTOMATED_LOCAL_PARTS: &[&str] = &[
    "mailer-daemon",
    "noreply",
    "no-reply",
    "donotreply",
    "do-not-reply",
    "listserv",
    "majordomo",
    "nobody",
    "root",
];
/// The prefixes of local parts that mark an automated sender.
const AUTOMATED_PREFIXES: &[&str] = &["owner-", "bounce-", "bounces-", "bounce+", "bounces+"];
/// The suffixes of local parts that mark an automated sender.
const AUTOMATED_SUFFIXES: &[&str] =
    &["-request", "-owner", "-bounce", "-bounces", "-relay", "-noreply", "-no-reply"];

/// The facts that decide whether a message gets an automatic reply.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AutoReplyInput<'a> {
    /// The MAIL FROM address, which would receive the reply (RFC 3834 section 4).
    pub sender: Option<&'a Address>,
    /// The received message that the reply would answer.
    pub mail: &'a Mail,
    /// Whether SPF or DKIM confirms the sender.
    pub is_authentic: bool,
    /// Whether the sender is an operator, or an address of the service.
    pub is_ours: bool,
}

/// Returns why no automatic reply may be sent, or `None` if a reply is allowed.
pub(crate) fn reason_not_to_reply(input: AutoReplyInput<'_>) -> Option<&'static str> {
    let Some(sender) = input.sender else { return Some("null_sender") };
    if input.is_ours {
        return Some("ours");
    }
    if let Some(why) = input.mail.automatic {
        return Some(why);
    }
    if is_automated_sender(sender) {
        return Some("program");
    }
    (!input.is_authentic).then_some("not_authentic")
}

fn is_automated_sender(sender: &Address) -> bool {
    let local = sender.local_part().to_ascii_lowercase();
    AUTOMATED_LOCAL_PARTS.contains(&&*local)
        || AUTOMATED_PREFIXES.iter().any(|begin| local.starts_with(begin))
        || AUTOMATED_SUFFIXES.iter().any(|end| local.ends_with(end))
}

/// The content of an automatic reply. The caller must send it with an empty return path.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Acknowledgement<'a> {
    /// The role address that the original message was sent to.
    pub from: (Role, &'a Address),
    /// The envelope sender of the original message.
    pub to: &'a Address,
    /// The original message, for its subject and Message-ID.
    pub mail: &'a Mail,
    /// The queue ID of the original message, which the reply quotes as a reference.
    pub about: &'a str,
    /// The queue ID of the reply, used for its Message-ID.
    pub id: &'a str,
    pub host: &'a str,
    /// The time for the Date field, in microseconds since 1970.
    pub now_us: u64,
    /// The URL of the status page, or empty.
    pub site: &'a str,
}

impl Acknowledgement<'_> {
    /// Returns whether the reply requires SMTPUTF8, because its recipient is not ASCII.
    pub(crate) fn needs_smtputf8(&self) -> bool {
        !self.to.is_ascii()
    }

    /// Returns the complete reply, with header and body.
    pub(crate) fn text(&self) -> String {
        let utf8 = self.needs_smtputf8();
        let (role, from) = self.from;
        let mut out = String::with_capacity(1024);
        let from = &format!("<{from}>");
        // The subject prefix "Auto:" follows RFC 3834 section 3.1.5.
        let subject = &subject::quote("Auto: ", &self.mail.subject);
        let (to, id) = (&[self.to.as_str()], &format!("{}@{}", self.id, self.host));
        field::Header { from, to, subject, at_us: self.now_us, id, is_reply: true, utf8 }
            .write(&mut out);
        if let Some(about) = &self.mail.message_id {
            for name in ["In-Reply-To", "References"] {
                field::write(&mut out, name, &format!("<{about}>"), utf8);
            }
        }
        out.push_str("Content-Type: text/plain; charset=us-ascii\r\n\r\n");
        let urgent = match role {
            Role::Trouble => "An alert was sent to them.\n",
            _ => "In an emergency, write to trouble@ at the same domain.\n",
        };
        let site = match self.site {
            "" => String::new(),
            site => format!("\nCurrent status and planned maintenance: {site}\n"),
        };
        let about = self.about;
        field::write_lines(
            &mut out,
            &format!(
                "We have received your message and passed it on to the operators of this relay.\n\
                 {urgent}Please mention this reference if you write again: {about}\n{site}\n\
                 This is an automatic reply. It is sent at most once a day; all of your messages\n\
                 are read."
            ),
        );
        out
    }
}

#[cfg(test)]
mod tests {
    use mail_parser::MessageParser;

    use super::*;

    fn address(text: &str) -> Address {
        Address::parse(text, true).unwrap()
    }

    #[test]
    fn only_authentic_people_receive_a_reply() {
        let person = Mail::default();
        let list = Mail { automatic: Some("mailing_list"), ..Mail::default() };
        for (sender, mail, is_authentic, is_ours, expected) in [
            ("jane@acme.test", &person, true, false, None),
            ("postmaster@acme.test", &person, true, false, None),
            ("jane@acme.test", &person, false, false, Some("not_authentic")),
            ("jane@acme.test", &person, true, true, Some("ours")),
            ("jane@acme.test", &list, true, false, Some("mailing_list")),
            ("MAILER-DAEMON@acme.test", &person, true, false, Some("program")),
            ("Owner-list@acme.test", &person, true, false, Some("program")),
            ("list-request@acme.test", &person, true, false, Some("program")),
            ("NoReply@acme.test", &person, true, false, Some("program")),
            ("x-bounces@acme.test", &person, true, false, Some("program")),
        ] {
            let sender = address(sender);
            let input = AutoReplyInput { sender: Some(&sender), mail, is_authentic, is_ours };
            assert_eq!(reason_not_to_reply(input), expected, "{sender}");
            assert_eq!(
                reason_not_to_reply(AutoReplyInput { sender: None, ..input }),
                Some("null_sender")
            );
        }
    }

    #[test]
    fn a_reply_refers_to_the_message() {
        let mail = Mail {
            subject: "hübsch\r\nBcc: x@y.test".to_owned(),
            message_id: Some("1@acme.test".to_owned()),
            ..Mail::default()
        };
        let answer = Acknowledgement {
            from: (Role::Trouble, &address("trouble@relay.test")),
            to: &address("jane@acme.test"),
            mail: &mail,
            about: "Q1",
            id: "A1",
            host: "mx1.relay.test",
            now_us: 0,
            site: "https://status.relay.test",
        };
        let text = answer.text();
        for line in [
            "Auto-Submitted: auto-replied\r\n",
            "In-Reply-To: <1@acme.test>\r\n",
            "References: <1@acme.test>\r\n",
            "Please mention this reference if you write again: Q1\r\n",
            "planned maintenance: https://status.relay.test\r\n",
        ] {
            assert!(text.contains(line), "{line:?} is not in\n{text}");
        }
        assert!(text.is_ascii() && !answer.needs_smtputf8());
        let read = MessageParser::default().parse(text.as_bytes()).unwrap();
        assert_eq!(read.subject(), Some("Auto: hübsch  Bcc: x@y.test"));
        assert!(Mail::read(text.as_bytes()).automatic.is_some(), "we would not answer it");
    }
}
