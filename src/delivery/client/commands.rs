//! Writes MAIL and RCPT with the parameters that a server supports, and checks whether it supports
//! a message at all.
//!
//! Parameters that came from a client (ENVID, ORCPT) are validated again, so that a stored value
//! cannot end a command line.

use mxfleet_base::smtp::{
    BodyType, Cause, Enhanced, Envelope, Failure, Notify, Recipient, Ret, Stage,
};
use mxfleet_state::domains::{Extension, Extensions};

use super::capabilities::Capabilities;

/// Maximum length of ENVID and ORCPT (RFC 3461 sections 4.4 and 4.2: 100 and 500).
const PARAMETER_BYTES_MAX: usize = 500;

/// The message and recipients of a transaction.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Request<'a> {
    pub(crate) envelope: &'a Envelope,
    /// The indexes in the envelope of the recipients of this transaction.
    pub(crate) recipients: &'a [u32],
    /// The size of the message, for the SIZE parameter of MAIL; 0 for a callout.
    pub(crate) bytes: u64,
}

/// Checks that the server accepts the size of the message, and offers SMTPUTF8 if the message needs
/// it.
pub(crate) fn check_supported(request: &Request<'_>, server: &Capabilities) -> Result<(), Failure> {
    let unsupported =
        |enhanced, text: &str| Err(Failure::new(Stage::Mail, Cause::Unsupported, enhanced, text));
    let envelope = request.envelope;
    if !server.smtputf8 && (envelope.smtputf8 || recipients(request).all(is_utf8)) {
        return Err(smtputf8_failure(server));
    }
    match server.size {
        Some(limit) if limit > 0 && request.bytes > limit => unsupported(
            Enhanced(5, 3, 4),
            &format!("the message has {} bytes, and the server accepts {limit}", request.bytes),
        ),
        _ => Ok(()),
    }
}

/// Returns whether this recipient's address needs SMTPUTF8 and the server lacks it (RFC 6531
/// section 3.4). Other recipients may still get the message.
pub(crate) fn is_unsupported_recipient(
    envelope: &Envelope,
    index: u32,
    server: &Capabilities,
) -> bool {
    !server.smtputf8 && recipient(envelope, index).is_some_and(is_utf8)
}

/// Returns the failure for a message or a recipient that needs SMTPUTF8, which the server does not
/// offer.
pub(crate) fn smtputf8_failure(server: &Capabilities) -> Failure {
    let (class, text) = match server.are_unknown {
        true => (4, "the message needs SMTPUTF8, and the server deferred EHLO"),
        false => (5, "the server does not offer SMTPUTF8"),
    };
    Failure::new(Stage::Mail, Cause::Unsupported, Enhanced(class, 6, 7), text)
}

/// Returns whether an address needs SMTPUTF8. Only the local part matters, because the domain is
/// sent as A-labels.
fn is_utf8(recipient: &Recipient) -> bool {
    !recipient.address.local_part().is_ascii()
}

fn recipients<'a>(request: &Request<'a>) -> impl Iterator<Item = &'a Recipient> {
    let envelope = request.envelope;
    request.recipients.iter().filter_map(|index| recipient(envelope, *index))
}

fn recipient(envelope: &Envelope, index: u32) -> Option<&Recipient> {
    envelope.recipients.get(usize::try_from(index).ok()?)
}

/// Returns the extensions whose parameters [`write_mail`] or [`write_rcpt`] sends at `stage`,
/// except those that the message cannot do without.
pub(crate) fn optional_parameters(
    request: &Request<'_>,
    server: &Capabilities,
    stage: Stage,
) -> Extensions {
    let envelope = request.envelope;
    let used: &[(bool, Extension)] = match stage {
        Stage::Mail => &[
            (server.size.is_some() && request.bytes > 0, Extension::Size),
            (is_declared_eight_bit(envelope, server), Extension::EightBitMime),
            (server.dsn && (envelope.ret.is_some() || envelope.envid.is_some()), Extension::Dsn),
        ],
        Stage::Rcpt => &[(
            server.dsn
                && recipients(request)
                    .any(|one| one.notify.is_some() || one.orcpt_to_send().is_some()),
            Extension::Dsn,
        )],
        _ => &[],
    };
    let used = used.iter().filter(|(is_used, _)| *is_used);
    used.fold(Extensions::default(), |all, (_, extension)| all.with(*extension))
}

/// Returns whether MAIL gets `BODY=8BITMIME`. Text with 8-bit characters is sent unchanged to
/// servers without 8BITMIME: nearly all of them accept it, and a conversion would break DKIM
/// signatures. Exim does the same.
fn is_declared_eight_bit(envelope: &Envelope, server: &Capabilities) -> bool {
    server.eight_bit_mime && envelope.body == BodyType::EightBitMime
}

/// Appends the MAIL FROM command to `out`, with the parameters that the server supports.
pub(crate) fn write_mail(request: &Request<'_>, server: &Capabilities, out: &mut Vec<u8>) {
    let envelope = request.envelope;
    out.extend_from_slice(b"MAIL FROM:<");
    match &envelope.mail_from {
        // The client sent a non-ASCII sender without SMTPUTF8, so these characters are replaced.
        // With SMTPUTF8, the message would be lost at the first server that does not offer it. This
        // way, only the bounces of later servers are lost.
        Some(sender) if !envelope.smtputf8 && !sender.is_ascii() => {
            let ascii = |c: char| u8::try_from(c).ok().filter(u8::is_ascii).unwrap_or(b'?');
            out.extend(sender.mailbox().chars().map(ascii));
        }
        Some(sender) => out.extend_from_slice(sender.as_str().as_bytes()),
        None => {}
    }
    out.push(b'>');
    // A callout sends no message, so it declares no size.
    if server.size.is_some() && request.bytes > 0 {
        out.extend_from_slice(b" SIZE=");
        write_number(request.bytes, out);
    }
    if is_declared_eight_bit(envelope, server) {
        out.extend_from_slice(b" BODY=8BITMIME");
    }
    let is_utf8 = envelope.smtputf8 || recipients(request).any(is_utf8);
    if server.smtputf8 && is_utf8 {
        out.extend_from_slice(b" SMTPUTF8");
    }
    if server.dsn {
        match envelope.ret {
            Some(Ret::Full) => out.extend_from_slice(b" RET=FULL"),
            Some(Ret::Hdrs) => out.extend_from_slice(b" RET=HDRS"),
            None => {}
        }
        write_parameter(b" ENVID=", envelope.envid.as_deref(), false, out);
    }
    out.extend_from_slice(b"\r\n");
}

/// Appends RCPT TO for the recipient at `index` of the envelope. For an invalid index the address
/// is empty, so that the server rejects it and the caller notices.
pub(crate) fn write_rcpt(
    envelope: &Envelope,
    index: Option<&u32>,
    server: &Capabilities,
    out: &mut Vec<u8>,
) {
    let recipient = index.and_then(|index| recipient(envelope, *index));
    out.extend_from_slice(b"RCPT TO:<");
    let mailbox = recipient.map(|recipient| recipient.address.mailbox());
    out.extend_from_slice(mailbox.as_deref().unwrap_or_default().as_bytes());
    out.push(b'>');
    if server.dsn
        && let Some(recipient) = recipient
    {
        if let Some(notify) = recipient.notify {
            write_notify(notify, out);
        }
        write_parameter(b" ORCPT=", recipient.orcpt_to_send().as_deref(), envelope.smtputf8, out);
    }
    out.extend_from_slice(b"\r\n");
}

fn write_notify(notify: Notify, out: &mut Vec<u8>) {
    out.extend_from_slice(b" NOTIFY=");
    if notify == Notify::NEVER {
        return out.extend_from_slice(b"NEVER");
    }
    let events: [(bool, &[u8]); 3] =
        [(notify.success, b"SUCCESS"), (notify.failure, b"FAILURE"), (notify.delay, b"DELAY")];
    let mut first = true;
    for (_, name) in events.iter().filter(|(wanted, _)| *wanted) {
        if !std::mem::take(&mut first) {
            out.push(b',');
        }
        out.extend_from_slice(name);
    }
}

/// Appends a parameter of MAIL or RCPT if its value is one word without control characters.
fn write_parameter(name: &[u8], value: Option<&str>, utf8: bool, out: &mut Vec<u8>) {
    let fits = |value: &&str| {
        (1..=PARAMETER_BYTES_MAX).contains(&value.len())
            && value.chars().all(|c| c.is_ascii_graphic() || (utf8 && !c.is_ascii()))
            && !value.chars().any(|c| c.is_control() || c.is_whitespace())
    };
    if let Some(value) = value.filter(fits) {
        out.extend_from_slice(name);
        out.extend_from_slice(value.as_bytes());
    }
}

fn write_number(number: u64, out: &mut Vec<u8>) {
    use std::io::Write as _;
    let _ = write!(out, "{number}"); // writing to a Vec cannot fail
}

#[cfg(test)]
mod tests {
    use mxfleet_base::smtp::Address;

    use super::*;
    use crate::client::testing::envelope;

    fn full() -> Capabilities {
        Capabilities {
            size: Some(0),
            eight_bit_mime: true,
            smtputf8: true,
            dsn: true,
            ..Capabilities::default()
        }
    }

    fn mail(envelope: &Envelope, server: &Capabilities) -> String {
        let mut out = Vec::new();
        write_mail(&Request { envelope, recipients: &[0], bytes: 77 }, server, &mut out);
        String::from_utf8(out).unwrap()
    }

    fn rcpt(envelope: &Envelope, server: &Capabilities) -> String {
        let mut out = Vec::new();
        write_rcpt(envelope, Some(&0), server, &mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn a_plain_server_gets_no_parameters() {
        let mut envelope = envelope(&["a@b.test"]);
        envelope.ret = Some(Ret::Full);
        envelope.recipients[0].notify = Some(Notify::NEVER);
        let server = Capabilities::default();
        assert_eq!(mail(&envelope, &server), "MAIL FROM:<sender@example.test>\r\n");
        assert_eq!(rcpt(&envelope, &server), "RCPT TO:<a@b.test>\r\n");
    }

    #[test]
    fn a_server_gets_the_parameters_that_it_supports() {
        let mut envelope = envelope(&["a@b.test"]);
        envelope.mail_from = None;
        envelope.body = BodyType::EightBitMime;
        envelope.smtputf8 = true;
        envelope.ret = Some(Ret::Hdrs);
        envelope.envid = Some("id+3D1".to_owned());
        envelope.recipients[0].notify = Some(Notify { success: true, failure: true, delay: false });
        envelope.recipients[0].orcpt = Some("rfc822;a@b.test".to_owned());
        assert_eq!(
            mail(&envelope, &full()),
            "MAIL FROM:<> SIZE=77 BODY=8BITMIME SMTPUTF8 RET=HDRS ENVID=id+3D1\r\n"
        );
        assert_eq!(
            rcpt(&envelope, &full()),
            "RCPT TO:<a@b.test> NOTIFY=SUCCESS,FAILURE ORCPT=rfc822;a@b.test\r\n"
        );
        envelope.recipients[0].notify = Some(Notify::NEVER);
        assert!(rcpt(&envelope, &full()).contains(" NOTIFY=NEVER "));
    }

    #[test]
    fn a_sender_outside_ascii_needs_no_smtputf8_if_the_client_did_not_use_it() {
        let mut envelope = envelope(&["a@b.test"]);
        envelope.mail_from = Some(Address::parse_sender("grün@bücher.test").unwrap());
        for server in [full(), Capabilities::default()] {
            let request = Request { envelope: &envelope, recipients: &[0], bytes: 77 };
            assert!(check_supported(&request, &server).is_ok());
            let mail = mail(&envelope, &server);
            assert!(mail.starts_with("MAIL FROM:<gr?n@xn--bcher-kva.test>"), "{mail}");
            assert!(!mail.contains("SMTPUTF8"), "{mail}");
        }
        envelope.smtputf8 = true;
        assert!(mail(&envelope, &full()).starts_with("MAIL FROM:<grün@bücher.test> "));
    }

    #[test]
    fn a_stored_parameter_cannot_end_the_line() {
        let mut envelope = envelope(&["a@b.test"]);
        for bad in ["a\r\nRCPT TO:<x@y.test>", "a b", "", "é", &"x".repeat(501)] {
            envelope.envid = Some(bad.to_owned());
            envelope.recipients[0].orcpt = Some(bad.to_owned());
            assert_eq!(mail(&envelope, &full()), "MAIL FROM:<sender@example.test> SIZE=77\r\n");
            assert_eq!(rcpt(&envelope, &full()), "RCPT TO:<a@b.test>\r\n");
        }
    }

    #[test]
    fn an_unsupported_message_is_not_sent() {
        let mut envelope = envelope(&["a@b.test"]);
        let check = |envelope: &Envelope, server: &Capabilities, bytes| {
            let request = Request { envelope, recipients: &[0], bytes };
            check_supported(&request, server).err().map(|failure| failure.status)
        };
        let plain = Capabilities::default();
        assert_eq!(check(&envelope, &plain, u64::MAX), None);
        let small = Capabilities { size: Some(100), ..full() };
        assert_eq!(check(&envelope, &small, 100), None);
        assert_eq!(check(&envelope, &small, 101), Some(Enhanced(5, 3, 4)));
        envelope.body = BodyType::EightBitMime;
        assert_eq!(check(&envelope, &plain, 1), None);
        envelope.smtputf8 = true;
        assert_eq!(check(&envelope, &plain, 1), Some(Enhanced(5, 6, 7)));
        assert_eq!(check(&envelope, &full(), 1), None);
        let utf8 = crate::client::testing::envelope(&["jürgen@b.test"]);
        assert_eq!(check(&utf8, &plain, 1), Some(Enhanced(5, 6, 7)));
    }
}
