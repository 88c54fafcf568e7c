//! The conditions and queue IDs by which a call selects messages.

use std::net::IpAddr;

use clap::Args;
use ipnet::IpNet;
use mxfleet_base::smtp::{Address, AddressSearch, Destination, pasted_address};
use mxfleet_delivery::kept::{KeptFilter, KeptPage};
use mxfleet_delivery::matcher::Matcher;
use mxfleet_spool::EntryId;
use mxfleet_state::settings::recipient::DELIMITER;
use mxfleet_state::{OwnerId, State};
use mxfleet_util::{UnixTime, is_unused};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};

use super::selection_arg_group;
use crate::protocol::ApiError;
use crate::{Answer, domain_name, time};

/// The command-line options that select messages by a condition instead of by queue ID.
const CONDITION_ARGS: [&str; 8] =
    ["domain", "from", "to", "client", "since", "until", "subject", "not_bounced"];
/// The longest text of a search: that of an address (RFC 5321 section 4.5.3.1) with a name.
const TEXT_BYTES_MAX: usize = 500;

/// How the texts of `from` and `to` are read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reading {
    /// As in every search.
    Search,
    /// As a whole address or domain, so that a change cannot reach more mail than it names.
    Exact,
}

/// Conditions for messages, which must all hold.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Args)]
pub struct Conditions {
    /// Only messages to this domain, or to its route `first:DOMAIN` or `second:DOMAIN`; `delete` and `bounce` leave their other recipients queued
    #[arg(long)]
    pub domain: Option<String>,
    /// Only messages from this address or domain in MAIL FROM; `<>` selects bounces
    #[arg(long, value_name = "ADDRESS")]
    pub from: Option<String>,
    /// Only messages that wait for this recipient; `delete` and `bounce` leave their other
    /// recipients queued
    #[arg(long, value_name = "ADDRESS")]
    pub to: Option<String>,
    /// Only messages that were received from this IP address or network
    #[arg(long, value_name = "NETWORK")]
    pub client: Option<String>,
    /// Instead of queued mail: mail that has failed, and is kept for queue.keep_failed
    #[arg(long, group = "kept")]
    #[serde(default)]
    pub failed: bool,
    /// Instead of queued mail: mail that a filter or a rule has rejected after its text. --from then
    /// also matches the From field
    #[arg(long, group = "kept")]
    #[serde(default)]
    pub quarantined: bool,
    /// With --failed or --quarantined: only mail that failed or was rejected at or after this time:
    /// `today`, `yesterday`, `2h` (2 hours ago), a date, or a date and time
    #[arg(long, value_name = "TIME", requires = "kept", value_parser = time::parse_past)]
    pub since: Option<UnixTime>,
    /// With `failed` or `quarantined`: only mail that was accepted for this owner
    #[arg(skip)]
    pub owner: Option<OwnerId>,
    /// With --failed: only mail whose sender got no bounce
    #[arg(long, requires = "failed")]
    #[serde(default, skip_serializing_if = "is_unused::<19, _>")]
    pub not_bounced: bool,
    /// With --failed or --quarantined: only mail that failed or was rejected before this time
    #[arg(long, value_name = "TIME", requires = "kept", value_parser = time::parse_past)]
    #[serde(default, skip_serializing_if = "is_unused::<19, _>")]
    pub until: Option<UnixTime>,
    /// With --quarantined: only mail whose subject contains this text
    #[arg(long, value_name = "TEXT", requires = "quarantined")]
    #[serde(default, skip_serializing_if = "is_unused::<19, _>")]
    pub subject: Option<String>,
    /// For `queue/kept`: only the message with this queue ID
    #[arg(skip)]
    #[serde(default, skip_serializing_if = "is_unused::<19, _>")]
    pub message: Option<String>,
    /// For `queue/kept`: the `next_page` of the previous answer
    #[arg(skip)]
    #[serde(default, skip_serializing_if = "is_unused::<19, _>")]
    pub page: Option<String>,
}

impl Conditions {
    /// Creates conditions that select the queued messages to `domain`.
    pub fn domain(domain: String) -> Self {
        Self { domain: Some(domain), ..Self::default() }
    }

    /// Creates conditions that select all mail that has failed and is kept.
    pub fn kept() -> Self {
        Self { failed: true, ..Self::default() }
    }

    /// Creates conditions that select all mail in the quarantine.
    pub fn quarantine() -> Self {
        Self { quarantined: true, ..Self::default() }
    }

    pub(crate) fn is_kept(&self) -> bool {
        self.failed || self.quarantined
    }

    /// Formats the conditions as command-line options, each preceded by a space.
    pub fn to_cli_options(&self) -> String {
        let Self { domain, from, to, client, failed, quarantined, subject, not_bounced, .. } = self;
        let [since, until] = &[self.since, self.until].map(|at| at.map(time::to_rfc3339));
        let names = ["domain", "from", "to", "client", "since", "until", "subject"];
        let all = names.into_iter().zip([domain, from, to, client, since, until, subject]);
        let option = |(name, value): (&str, &Option<String>)| {
            let value = value.as_ref()?;
            // As a word of its own, such a value would be taken for an option.
            let separator = if value.starts_with('-') { '=' } else { ' ' };
            Some(format!(" --{name}{separator}{}", mxfleet_state::shell_quote(value)))
        };
        let flags =
            [("failed", failed), ("quarantined", quarantined), ("not-bounced", not_bounced)];
        let flags = flags.into_iter().filter(|(_, is_set)| **is_set);
        flags.map(|(name, _)| format!(" --{name}")).chain(all.filter_map(option)).collect()
    }

    /// Converts the conditions into a matcher for queued mail. Conditions that apply only to kept
    /// mail are rejected.
    pub(super) fn queued_matcher(&self, state: &State, reading: Reading) -> Answer<Matcher> {
        let Self { domain, from, to, client, .. } = self.clone();
        if *self != (Self { domain, from, to, client, ..Self::default() }) {
            return Err(ApiError::invalid(
                "only `list`, `retry` and `delete` select kept mail, with --failed or --quarantined",
            ));
        }
        self.matcher(state, reading)
    }

    pub(super) fn kept_filter(&self, state: &State, reading: Reading) -> Answer<KeptFilter> {
        if self.subject.is_some() && !self.quarantined {
            return Err(ApiError::invalid("only the quarantine has subjects"));
        }
        Ok(KeptFilter {
            is_quarantined: self.quarantined,
            ids: self.message.iter().map(|id| parse_queue_id(id)).collect::<Result<_, _>>()?,
            matcher: self.matcher(state, reading)?,
            owner: self.owner,
            since: self.since,
            until: self.until,
            subject: self.subject.as_deref().map(search_text).transpose()?.map(str::to_lowercase),
            is_not_bounced: self.not_bounced,
        })
    }

    pub(super) fn kept_page(&self) -> Answer<Option<KeptPage>> {
        let page = self.page.as_deref().map(str::parse).transpose();
        page.map_err(|_| ApiError::invalid("there is no such page").for_field("page"))
    }

    pub(super) fn matcher(&self, state: &State, reading: Reading) -> Answer<Matcher> {
        let address = |field, text: &Option<String>| {
            let read = text.as_deref().map(|text| reading.read(text, state)).transpose();
            read.map_err(|error| error.for_field(field))
        };
        let network = |text: &str| {
            let parsed = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
            let text = text.escape_debug();
            parsed
                .map_err(|_| ApiError::invalid(format!("{text} is not an IP address or a network")))
        };
        let mut destination =
            self.domain.as_deref().map(|text| parse_destination(state, text)).transpose()?;
        // The mail of an alias, or of a subdomain of a wildcard, waits under another name.
        let has_no_queue = |name: &str| {
            state.row_of(name).is_some_and(|row| row.name != name || row.alias_of().is_some())
        };
        let named = destination
            .take_if(|it| matches!(it, Destination::Relayed(name, None) if has_no_queue(name)));
        Ok(Matcher {
            destination,
            domain: named.map(|named| AddressSearch::new(&format!("@{}", named.domain()), "")),
            from: address("from", &self.from)?,
            to: address("to", &self.to)?,
            client: self.client.as_deref().map(network).transpose()?,
        })
    }
}

/// Refuses an empty text, which would be an unset variable of a script and match everything.
fn search_text(text: &str) -> Answer<&str> {
    let why = format!("a search has 1 to {TEXT_BYTES_MAX} bytes");
    let is_valid = (1..=TEXT_BYTES_MAX).contains(&text.trim().len());
    if is_valid { Ok(text.trim()) } else { Err(ApiError::invalid(why)) }
}

impl Reading {
    fn read(self, text: &str, state: &State) -> Answer<AddressSearch> {
        let text = search_text(text)?;
        if self == Self::Search {
            return Ok(AddressSearch::new(text, state.settings().get(DELIMITER)));
        }
        if let Ok(address) = Address::parse(pasted_address(text), true) {
            let (address, delimiters) = (address.canonical().to_lowercase(), String::new());
            let (local, domain) = address.rsplit_once('@').unwrap_or_default();
            let (local, domain) = (local.to_owned(), domain.to_owned());
            return Ok(AddressSearch::Mailbox { local, domain, delimiters });
        }
        match AddressSearch::new(text, "") {
            AddressSearch::Part(_) | AddressSearch::Unfinished { .. } => {
                match domain_name(text.strip_prefix('@').unwrap_or(text)) {
                    Ok(domain) if domain.contains('.') => Ok(AddressSearch::Domain(domain)),
                    Ok(_) | Err(_) => Err(ApiError::invalid(format!(
                        "{} is not a whole address or domain; --as-listed selects by a part",
                        text.escape_debug()
                    ))),
                }
            }
            whole @ (AddressSearch::Null
            | AddressSearch::Mailbox { .. }
            | AddressSearch::Domain(_)
            | AddressSearch::Subdomains(_)) => Ok(whole),
        }
    }
}

/// Messages: by their IDs, by conditions, or all.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Args)]
#[command(group = selection_arg_group().args(["failed", "quarantined"]))]
pub struct Selection {
    /// Queue IDs
    #[arg(value_name = "ID", conflicts_with = "all", conflicts_with_all = CONDITION_ARGS)]
    #[serde(rename = "id", default, deserialize_with = "one_or_several")]
    #[schemars(extend("type" = ["array", "string", "null"]))]
    pub ids: Vec<String>,
    /// The conditions.
    #[command(flatten)]
    #[serde(flatten)]
    pub conditions: Conditions,
    /// All messages
    #[arg(long, conflicts_with_all = CONDITION_ARGS)]
    #[serde(default, deserialize_with = "is_set")]
    pub all: bool,
    /// With --quarantined and queue IDs: also add a rule that allows each sender to the domains of
    /// the recipients
    #[arg(long, requires_all = ["quarantined", "ids"])]
    #[serde(default)]
    pub allow: bool,
    /// Select the messages that `queue list` shows for --from and --to. Otherwise these must be
    /// whole addresses or domains, and select no extensions or subdomains
    #[arg(long)]
    #[serde(default, skip_serializing_if = "is_unused::<19, _>")]
    pub as_listed: bool,
}

/// Deserializes a list of queue IDs. A single string, as in `"id": "0dcS3dZg2R001"`, is read as a
/// list of one.
fn one_or_several<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Ids {
        One(String),
        Several(Vec<String>),
    }
    Ok(match Option::<Ids>::deserialize(deserializer)? {
        None => Vec::new(),
        Some(Ids::One(id)) => vec![id],
        Some(Ids::Several(ids)) => ids,
    })
}

/// Deserializes a flag for which `null` means the same as leaving it out.
fn is_set<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    Ok(Option::<bool>::deserialize(deserializer)?.unwrap_or(false))
}

/// A [`Selection`] of queued messages after validation: either conditions or queue IDs.
pub(super) enum ParsedSelection {
    Matching(Box<Matcher>),
    Ids(Vec<EntryId>),
}

impl Selection {
    /// Returns whether this selects queued mail, and no part of it.
    pub(crate) fn is_whole_queue(&self) -> bool {
        *self == Self { all: self.all, ..Self::default() }
    }

    pub(super) fn reading(&self) -> Reading {
        if self.as_listed { Reading::Search } else { Reading::Exact }
    }

    pub(super) fn kept_filter(&self, state: &State) -> Answer<KeptFilter> {
        if self.conditions.page.is_some() {
            return Err(ApiError::invalid("a change has no pages"));
        }
        if self.conditions.message.is_some() {
            return Err(ApiError::invalid("a change names its messages in `id`"));
        }
        let ids = self.ids.iter().map(|id| parse_queue_id(id)).collect::<Result<_, _>>()?;
        if self.allow && (self.ids.is_empty() || !self.conditions.quarantined) {
            return Err(ApiError::invalid("--allow needs --quarantined and queue IDs"));
        }
        Ok(KeptFilter { ids, ..self.conditions.kept_filter(state, self.reading())? })
    }

    pub(super) fn messages(&self, state: &State) -> Answer<ParsedSelection> {
        let matcher = self.conditions.queued_matcher(state, self.reading())?;
        match (self.ids.as_slice(), self.conditions != Conditions::default(), self.all) {
            ([], true, false) | ([], false, true) => Ok(ParsedSelection::Matching(matcher.into())),
            ([_, ..], false, false) => {
                let ids = self.ids.iter().map(|id| parse_queue_id(id));
                Ok(ParsedSelection::Ids(ids.collect::<Result<_, _>>()?))
            }
            _ => Err(ApiError::invalid("select messages by queue ID, by conditions, or all")),
        }
    }
}

pub(super) fn parse_queue_id(text: &str) -> Result<EntryId, ApiError> {
    text.parse()
        .map_err(|_| ApiError::invalid(format!("{} is not a queue ID", text.escape_debug())))
}

/// Parses a destination in the form in which `queue summary` shows it. A domain stands for both of
/// its routes, and `first:DOMAIN` for one.
pub(super) fn parse_destination(state: &State, text: &str) -> Result<Destination, ApiError> {
    if let Some(domain) = text.strip_prefix("first:") {
        return Ok(Destination::for_domain(state, &domain_name(domain)?));
    }
    Ok(match Destination::from(text) {
        Destination::Relayed(domain, owner) => {
            Destination::Relayed(domain_name(&domain)?.into(), owner)
        }
        Destination::Generated(domain, owner) => {
            Destination::Generated(domain_name(&domain)?.into(), owner)
        }
        Destination::Second(first) => {
            parse_destination(state, &first.to_string())?.on_second_route()
        }
        other @ Destination::Subdomain(..) => other,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_reads_printed_conditions_as_they_are() {
        let (from, to) = (Some("-a@b.test".to_owned()), Some("o'`x`&@b.test".to_owned()));
        let options = Conditions { from, to, ..Conditions::kept() }.to_cli_options();
        assert_eq!(options, r" --failed --from=-a@b.test --to 'o'\''`x`&@b.test'");
    }

    #[test]
    fn a_flag_that_is_null_selects_nothing() {
        let messages =
            |json| serde_json::from_str::<Selection>(json).unwrap().messages(&State::default());
        assert!(messages(r#"{"all": null}"#).is_err());
        assert!(messages(r#"{"all": true}"#).is_ok());
    }
}
