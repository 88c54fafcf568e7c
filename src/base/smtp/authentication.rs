//! The SPF and DKIM results of a message, stored in its envelope, and the header field that shows
//! them (RFC 8601).

use std::fmt::Write as _;

use serde::{Deserialize, Serialize};
use strum::IntoStaticStr;

/// The name of the header field that reports SPF, DKIM and DMARC results.
pub const RESULTS_FIELD: &str = "Authentication-Results";

/// The SPF, DKIM and DMARC results of a message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Authentication {
    /// The name of the fleet: the authserv-id of RFC 8601 section 2.2.
    pub by: String,
    /// Which identity of the message was checked, if any.
    #[serde(default, skip_serializing_if = "Checked::is_sender")]
    pub checked: Checked,
    /// The SPF result for the sender's domain and the client's address (RFC 7208).
    pub spf: Finding,
    /// The result of each DKIM signature that was checked (RFC 6376).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dkim: Vec<Signature>,
    /// The DMARC result for the domain of the From field, if it was checked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dmarc: Option<Dmarc>,
}

/// Which identity of a message SPF has checked, if the message was authenticated at all.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Checked {
    /// The message text and the domain of the envelope sender were checked.
    #[default]
    Sender,
    /// The message has no sender, so its text and this EHLO name were checked (RFC 7208 section
    /// 2.4). The name is empty if it is not a domain.
    Helo(String),
    /// Nothing was checked, because the setting `filter.authentication` is off.
    Nothing,
}

impl Checked {
    fn is_sender(&self) -> bool {
        *self == Self::Sender
    }
}

/// The DMARC result of a message (RFC 9989).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dmarc {
    /// The DMARC result, which is a pass if SPF or DKIM confirms the From domain.
    pub result: Finding,
    /// The domain's policy for mail that fails DMARC, or `None` if no record was found.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policy: Option<DmarcPolicy>,
    /// The domain of the From field, as an A-label.
    pub from: String,
}

impl Dmarc {
    /// Returns the action that the author's domain requests for this message: its policy if DMARC
    /// has failed, and otherwise none.
    pub fn disposition(&self) -> DmarcPolicy {
        let has_failed = matches!(self.result, Finding::Fail | Finding::PermError);
        self.policy.filter(|_| has_failed).unwrap_or(DmarcPolicy::None)
    }
}

/// What a domain requests for mail that fails DMARC, ordered from mildest to strictest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DmarcPolicy {
    /// The domain requests no special treatment.
    None,
    /// Failing mail should be treated as suspicious.
    Quarantine,
    /// Failing mail should be rejected.
    Reject,
}

/// The verification result and the signing domain of one DKIM signature.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signature {
    /// The result of verifying the DKIM signature.
    pub result: Finding,
    /// The signing domain (`d=`) in lower case; empty if unknown.
    pub domain: String,
}

/// The result of an SPF, DKIM or DMARC check, as RFC 8601 section 2.7 defines it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, IntoStaticStr)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum Finding {
    /// There is no record or signature to check.
    None,
    /// The check confirms that the message is authentic.
    Pass,
    /// The check shows that the message is not authentic.
    Fail,
    /// The domain's SPF record states that the client is probably not authorized.
    SoftFail,
    /// The domain makes no statement about the client, or a signature cannot be evaluated.
    Neutral,
    /// The check met a temporary error or a timeout.
    TempError,
    /// The record or the signature is invalid.
    PermError,
}

impl Finding {
    /// Returns the name of this result in `Authentication-Results` and in metrics.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

impl Authentication {
    /// Returns whether the message is proven to come from the sender's `domain` (a lowercase
    /// A-label): by SPF, or by a signature of the domain or a parent domain.
    pub fn confirms_sender(&self, domain: &str) -> bool {
        self.has_spf_pass() || self.dkim.iter().any(|signature| signature.is_valid_for(domain))
    }

    /// Returns whether SPF for the sender's `domain`, or DKIM, is aligned with the From field, whose
    /// only domain must be `author`. Without a DMARC record the organizational domain is unknown,
    /// so only the author's domain and its parents count.
    pub fn confirms_author(&self, author: &str, domain: &str) -> bool {
        let Some(dmarc) = self.dmarc.as_ref().filter(|dmarc| dmarc.from == author) else {
            return false;
        };
        let is_aligned = (self.has_spf_pass() && signer_covers_domain(domain, author))
            || self.dkim.iter().any(|signature| signature.is_valid_for(author));
        dmarc.result == Finding::Pass || (dmarc.policy.is_none() && is_aligned)
    }

    /// Returns whether SPF allows the client to send for the sender's domain. Unlike a DKIM
    /// signature, an SPF pass cannot be replayed by somebody who resends the message.
    pub fn has_spf_pass(&self) -> bool {
        self.spf == Finding::Pass
    }

    /// Returns whether an SPF or DKIM result is missing, because of a temporary error or because
    /// nothing was checked.
    pub fn is_incomplete(&self) -> bool {
        let mut findings = self.dkim.iter().map(|signature| signature.result).chain([self.spf]);
        self.checked == Checked::Nothing || findings.any(|finding| finding == Finding::TempError)
    }

    /// Formats the `Authentication-Results` field, folded and ending in CRLF. `sender_domain` is
    /// the A-label of the sender's domain.
    pub fn header_field(&self, sender_domain: &str) -> String {
        let identity = match &self.checked {
            // `none` states that no check was made (RFC 8601 section 2.2).
            Checked::Nothing => return format!("{RESULTS_FIELD}: {}; none\r\n", self.by),
            Checked::Sender if needs_no_quotes(sender_domain) => {
                format!(" smtp.mailfrom={sender_domain}")
            }
            // OpenDMARC ignores `smtp.helo`. It trusts a pass only if one `smtp.mailfrom` is that
            // of the envelope, and takes the domain from the last one. The authres parser needs
            // the comment.
            Checked::Helo(name) if needs_no_quotes(name) && self.spf == Finding::Pass => {
                format!(" smtp.helo={name} smtp.mailfrom=\"\" (null) smtp.mailfrom={name}")
            }
            Checked::Helo(name) if needs_no_quotes(name) => format!(" smtp.helo={name}"),
            Checked::Sender | Checked::Helo(_) => String::new(),
        };
        let (by, spf) = (&self.by, self.spf.as_str());
        let mut field = format!("{RESULTS_FIELD}: {by};\r\n\tspf={spf}{identity}");
        if self.dkim.is_empty() {
            field.push_str(";\r\n\tdkim=none");
        }
        for signature in &self.dkim {
            let _ = write!(field, ";\r\n\tdkim={}", signature.result.as_str()); // cannot fail
            if needs_no_quotes(&signature.domain) {
                let _ = write!(field, " header.d={}", signature.domain);
            }
        }
        if let Some(Dmarc { result, policy, from }) = &self.dmarc {
            let _ = write!(field, ";\r\n\tdmarc={}", result.as_str());
            match policy {
                None => {}
                Some(DmarcPolicy::None) => field.push_str(" (p=none)"),
                Some(DmarcPolicy::Quarantine) => field.push_str(" (p=quarantine)"),
                Some(DmarcPolicy::Reject) => field.push_str(" (p=reject)"),
            }
            if needs_no_quotes(from) {
                let _ = write!(field, " header.from={from}");
            }
        }
        field.push_str("\r\n");
        field
    }
}

impl Signature {
    fn is_valid_for(&self, domain: &str) -> bool {
        self.result == Finding::Pass && signer_covers_domain(&self.domain, domain)
    }
}

/// Returns whether `signer` is `domain` or one of its parents, other than the top-level domain.
pub fn signer_covers_domain(signer: &str, domain: &str) -> bool {
    let above = || domain.strip_suffix(signer).is_some_and(|rest| rest.ends_with('.'));
    signer.contains('.') && (signer == domain || above())
}

/// Returns whether a domain can be written in `Authentication-Results` without quotes.
fn needs_no_quotes(domain: &str) -> bool {
    let ok = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'.' | b'_');
    (1..=255).contains(&domain.len()) && domain.bytes().all(ok)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn signed(result: Finding, domain: &str) -> Signature {
        Signature { result, domain: domain.to_owned() }
    }

    fn found(spf: Finding, dkim: Vec<Signature>) -> Authentication {
        let checked = Checked::Sender;
        Authentication { by: "mx1.relay.test".to_owned(), checked, spf, dkim, dmarc: None }
    }

    #[test]
    fn spf_or_a_signature_from_the_domain_or_above_is_enough() {
        use Finding::{Fail, None, Pass, SoftFail};
        for (spf, result, signer, expected) in [
            (Pass, None, "", true),
            (SoftFail, Pass, "acme.test", true),
            (Fail, Pass, "mail.acme.test", true),
            (None, Pass, "sub.mail.acme.test", false),
            (None, Pass, "xmail.acme.test", false),
            (None, Pass, "test", false),
            (None, Pass, "", false),
            (Fail, Fail, "acme.test", false),
        ] {
            let found = found(spf, vec![signed(result, signer)]);
            assert_eq!(found.confirms_sender("mail.acme.test"), expected, "{found:?}");
        }
    }

    #[test]
    fn the_field_has_all_results_and_no_invalid_names() {
        use Finding::{Neutral, Pass, TempError};
        assert_eq!(
            found(Pass, Vec::new()).header_field("acme.test"),
            "Authentication-Results: mx1.relay.test;\r\n\tspf=pass smtp.mailfrom=acme.test;\r\n\
             \tdkim=none\r\n"
        );
        let odd = vec![signed(Neutral, "a;b\r\nX: y"), signed(Pass, "acme.test")];
        assert_eq!(
            found(TempError, odd).header_field("acme.test"),
            "Authentication-Results: mx1.relay.test;\r\n\
             \tspf=temperror smtp.mailfrom=acme.test;\r\n\
             \tdkim=neutral;\r\n\tdkim=pass header.d=acme.test\r\n"
        );
    }

    #[test]
    fn the_field_shows_what_was_checked() {
        let field =
            |checked, spf| Authentication { checked, ..found(spf, Vec::new()) }.header_field("");
        let helo = |name: &str| Checked::Helo(name.to_owned());
        assert!(field(helo("a.test"), Finding::Fail).contains("spf=fail smtp.helo=a.test;"));
        assert!(field(helo("a.test"), Finding::Pass).contains(" smtp.mailfrom=a.test;"));
        assert!(field(helo(""), Finding::None).contains("spf=none;"));
        let nothing = field(Checked::Nothing, Finding::None);
        assert_eq!(nothing, "Authentication-Results: mx1.relay.test; none\r\n");
    }

    #[test]
    fn results_survive_json() {
        let found = found(Finding::SoftFail, vec![signed(Finding::PermError, "a.test")]);
        let json = serde_json::to_string(&found).unwrap();
        assert!(json.contains("\"softfail\""), "{json}");
        assert_eq!(serde_json::from_str::<Authentication>(&json).unwrap(), found);
    }
}
