//! Parses and formats single restrictions of Postfix's SMTP server. This module does no I/O.

use std::fmt;

use mxfleet_cluster::settings;

/// The name of the synthetic access table that stands for `permit_mynetworks`.
pub(super) const MYNETWORKS: &str = "mynetworks";

/// The part of an SMTP transaction that is looked up in an access table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    Client,
    Sender,
    Recipient,
}

impl Subject {
    pub(super) fn from_name(name: &str) -> Option<Self> {
        [Self::Client, Self::Sender, Self::Recipient].into_iter().find(|one| one.name() == name)
    }

    fn name(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Sender => "sender",
            Self::Recipient => "recipient",
        }
    }
}

/// The action that an entry of an access table specifies (access(5)).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Permit,
    Reject,
    Dunno,
    /// The mail, or a copy, goes to another recipient or server.
    Divert,
    /// The action is any other that the fleet lacks, such as `HOLD`.
    Unsupported,
    Restrictions,
}

impl Action {
    pub(super) fn parse(value: &str) -> Self {
        let first = value.split([' ', '\t', ',']).next().unwrap_or_default().to_ascii_uppercase();
        let is_number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
        match first.as_str() {
            "" | "DUNNO" | "WARN" | "INFO" => Self::Dunno,
            "OK" | "RELAY" | "PERMIT" => Self::Permit,
            _ if is_number(value) => Self::Permit,
            "REJECT" => Self::Reject,
            code if is_number(code) && code.starts_with('5') => Self::Reject,
            "BCC" | "FILTER" | "REDIRECT" => Self::Divert,
            "DEFER" | "DEFER_IF_PERMIT" | "DEFER_IF_REJECT" | "DISCARD" | "HOLD" | "PREPEND" => {
                Self::Unsupported
            }
            code if is_number(code) => Self::Unsupported,
            _ => Self::Restrictions,
        }
    }
}

/// A restriction of Postfix's SMTP server. `Display` shows it as Postfix writes it, without the
/// secret keys of DNS lists.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    Permit,
    Reject,
    PermitOwnDomains,
    RejectOtherDomains {
        is_temporary: bool,
    },
    RejectUnlisted,
    RejectUnverified,
    RejectUnknownSenderDomain,
    Access(Subject, String),
    /// The client is rejected if it is on this DNS list, which is written as `zone` or
    /// `zone=answer`.
    Blocklist(String),
    Allowlist(String),
    /// The word is the name of a restriction class, or a restriction that the fleet lacks.
    Other(String),
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&match self {
            Self::Permit => "permit".into(),
            Self::Reject => "reject".into(),
            Self::PermitOwnDomains => "permit_auth_destination".into(),
            Self::RejectOtherDomains { is_temporary: true } => "defer_unauth_destination".into(),
            Self::RejectOtherDomains { is_temporary: false } => "reject_unauth_destination".into(),
            Self::RejectUnlisted => "reject_unlisted_recipient".into(),
            Self::RejectUnverified => "reject_unverified_recipient".into(),
            Self::RejectUnknownSenderDomain => "reject_unknown_sender_domain".into(),
            Self::Access(subject, table) => format!("check_{}_access {table}", subject.name()),
            Self::Blocklist(list) => format!("reject_rbl_client {}", without_keys(list)),
            Self::Allowlist(list) => format!("permit_dnswl_client {}", without_keys(list)),
            Self::Other(text) => text.clone(),
        })
    }
}

/// Returns the names of DNS lists with their secret subscriber keys hidden.
pub(super) fn without_keys(lists: &str) -> String {
    settings::without_secrets(settings::filter::DNS_LISTS.setting.name, lists).into_owned()
}

/// Parses a restriction list, omitting restrictions that have no effect on mail from untrusted
/// clients. `implied` is the subject of a table that no `check_*_access` precedes.
pub(super) fn parse(words: &[&str], implied: Option<Subject>) -> Vec<Step> {
    let (mut words, mut steps, mut only_warns) = (words.iter().copied(), Vec::new(), false);
    while let Some(word) = words.next() {
        let name = word.to_ascii_lowercase();
        let mut argument = || words.next().unwrap_or_default().to_owned();
        let subject = name.strip_prefix("check_").and_then(|rest| rest.strip_suffix("_access"));
        let step = match (name.as_str(), subject.and_then(Subject::from_name), implied) {
            ("warn_if_reject", ..) => {
                only_warns = true;
                continue;
            }
            (_, Some(subject), _) => Some(Step::Access(subject, argument())),
            (_, _, Some(subject)) if word.contains(':') => Some(Step::Access(subject, word.into())),
            ("permit", ..) => Some(Step::Permit),
            ("reject", ..) => Some(Step::Reject),
            ("permit_auth_destination", ..) => Some(Step::PermitOwnDomains),
            ("reject_unauth_destination" | "defer_unauth_destination", ..) => {
                Some(Step::RejectOtherDomains { is_temporary: name.starts_with("defer") })
            }
            ("reject_unlisted_recipient", ..) => Some(Step::RejectUnlisted),
            ("reject_unverified_recipient", ..) => Some(Step::RejectUnverified),
            ("reject_unknown_sender_domain", ..) => Some(Step::RejectUnknownSenderDomain),
            ("reject_rbl_client" | "reject_rbl", ..) => Some(Step::Blocklist(argument())),
            ("permit_dnswl_client", ..) => Some(Step::Allowlist(argument())),
            ("permit_mynetworks", ..) => Some(Step::Access(Subject::Client, MYNETWORKS.into())),
            // These two need no step: SASL logins are reported with their parameters, and the fleet
            // also rejects recipients without a domain.
            ("permit_sasl_authenticated" | "reject_non_fqdn_recipient", ..) => None,
            ("sleep", ..) => {
                argument();
                None
            }
            _ if name.contains("_rhs") => {
                Some(Step::Other(format!("{word} {}", without_keys(&argument()))))
            }
            _ if name.starts_with("check_") && name != "check_relay_domains" => {
                Some(Step::Other(format!("{word} {}", argument())))
            }
            _ => Some(Step::Other(word.to_owned())),
        };
        let is_active = !std::mem::take(&mut only_warns);
        steps.extend(step.filter(|_| is_active));
    }
    steps
}
