//! Filters mail before it is accepted: rules of customers about senders and DNS lists at RCPT, and
//! Rspamd at the end of the text. What is rejected is rejected during the session, so this relay
//! never has to return it.
//!
//! A filter that fails never loses mail: the message is accepted and marked, or deferred if the
//! domain wants that. After several failures, no message waits for that filter for some seconds.

mod breaker;
mod dns_lists;
mod edit;
mod envelope;
mod fields;
mod header;
mod milter;
mod reachable;
mod rspamd;
mod rules;
#[cfg(test)]
mod tests;
mod text;

use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use mxfleet_cluster::settings::{self, FilterMode};
use mxfleet_cluster::{Cluster, Domain, SenderRule, State};

use crate::authentication::{Authenticator, Client};
use crate::resolver::Dns;
use crate::smtp::{Address, Authentication, Enhanced, Recipient, Reply, ReversePath};
use crate::system::lock;
use crate::telemetry::metrics::METRICS;

use breaker::Breaker;
use dns_lists::DnsLists;
use fields::Fields;
use rspamd::Rspamd;
use rules::Rules;

pub use edit::Edits;
pub use envelope::EnvelopeEdits;
use text::Current;
pub use text::{Pieces, Source, whole};

/// The names of the checks in logs, metrics and `mxfleet explain rcpt`.
const BLOCKED_SENDER: &str = "blocked_sender";
const DNS_LIST: &str = "dns_list";
const RSPAMD: &str = "rspamd";
const MILTER: &str = "milter";
const RULES: &str = "filter_rules";

/// The filters of a node. Clones share them.
#[derive(Clone)]
pub struct Filters {
    cluster: Cluster,
    authenticator: Option<Authenticator>,
    dns_lists: DnsLists,
    rspamd: Arc<Rspamd>,
    /// The name of this host.
    hostname: Arc<str>,
    /// Whether each filter works.
    breakers: Arc<Mutex<HashMap<String, Arc<Breaker>>>>,
}

/// Mail that is rejected or deferred.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// The reply to the client.
    pub reply: Reply,
    /// The name of the check.
    pub check: &'static str,
}

/// A message whose text is complete.
#[derive(Debug, Clone, Copy)]
pub struct Arrived<'a> {
    /// Its queue ID.
    pub id: &'a str,
    /// The client that sent it.
    pub client: Client<'a>,
    /// The version of TLS that the client used.
    pub tls: Option<&'a str>,
    /// The sender.
    pub sender: &'a ReversePath,
    /// The accepted recipients.
    pub recipients: &'a [Recipient],
    /// Size of the text without dot-stuffing, if [`Filters::checks_text`] was true when it began.
    pub bytes: Option<u64>,
    /// The results of SPF and DKIM, if they were checked.
    pub authentication: Option<&'a Authentication>,
}

/// Names that filters receive.
#[derive(Debug, Clone, Copy)]
struct Names<'a> {
    /// This host.
    own: &'a str,
    /// The client, according to DNS.
    client: Option<&'a str>,
}

/// How an accepted message is changed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Marks {
    /// Header fields to add, each with its CRLF.
    pub fields: String,
    /// Changes of the text that the sender wrote.
    pub edits: Edits,
    /// Changes of the sender and the recipients.
    pub envelope: EnvelopeEdits,
}

impl Filters {
    /// Filters that look up lists with `dns`, and senders with `authenticator`.
    pub fn new(
        cluster: Cluster,
        dns: Dns,
        authenticator: Option<Authenticator>,
        hostname: &str,
    ) -> Self {
        Self {
            cluster,
            authenticator,
            dns_lists: DnsLists::new(dns),
            rspamd: Arc::new(Rspamd::new()),
            hostname: hostname.into(),
            breakers: Arc::default(),
        }
    }

    fn breaker(&self, filter: &str) -> Arc<Breaker> {
        let mut breakers = lock(&self.breakers);
        let new = || Arc::new(Breaker::new(filter.to_owned()));
        Arc::clone(breakers.entry(filter.to_owned()).or_insert_with(new))
    }

    /// Whether the text of messages is filtered.
    pub fn checks_text(&self) -> bool {
        self.cluster.view().filters().text
    }

    /// Whether a recipient rejects the sender or the client. Waits for DNS if a list is not cached.
    /// `accepted`: the recipients before this one.
    pub async fn recipient(
        &self,
        client: Client<'_>,
        sender: &ReversePath,
        accepted: &[Recipient],
        recipient: &Address,
    ) -> Option<Refusal> {
        let view = self.cluster.view();
        let domain = view.domains().get(recipient.domain())?;
        if domain.filter.senders.is_empty() && !checks_messages(&view) {
            return None;
        }
        let rule = self.sender_rule(domain, client, sender).await;
        let rules = Rules::new(&view, domain, rule);
        // Rejected senders can ask the postmaster (RFC 5321 section 4.5.1).
        if !recipient.is_postmaster()
            && let Some((check, why)) = self.objection(&view, client.ip, rule, rules).await
        {
            METRICS.policy_decisions_total.with_label_values(&[check, "reject"]).inc();
            let text = format!("<{recipient}>... {why}");
            return Some(Refusal { reply: Reply::new(550, Enhanced(5, 7, 1), text), check });
        }
        let other = shared(&view, accepted).filter(|other| other.name != domain.name)?;
        let other_rule = self.sender_rule(other, client, sender).await;
        if !view.filters().text || Rules::new(&view, other, other_rule) == rules {
            return None;
        }
        let text = format!("<{recipient}>... has other filter rules, send a separate message");
        Some(Refusal { reply: Reply::new(452, Enhanced(4, 5, 3), text), check: RULES })
    }

    /// The check that rejects a sender or client, and why.
    async fn objection(
        &self,
        view: &State,
        client: IpAddr,
        rule: Option<SenderRule>,
        rules: Rules,
    ) -> Option<(&'static str, String)> {
        match rule {
            Some(SenderRule::Block) => {
                let why = "the recipient does not accept mail from this sender";
                Some((BLOCKED_SENDER, why.to_owned()))
            }
            None if rules.mode == FilterMode::Reject => {
                Some((DNS_LIST, self.listed(view, client).await?))
            }
            Some(SenderRule::Allow) | None => None,
        }
    }

    /// Why the DNS lists regard a client as a source of spam.
    async fn listed(&self, view: &State, client: IpAddr) -> Option<String> {
        let lists = view.settings().get(settings::filter::DNS_LISTS);
        // An operator may ask about a recipient without a client.
        if lists.is_empty() || client.is_unspecified() {
            return None;
        }
        let threshold = view.settings().get(settings::filter::DNS_THRESHOLD);
        self.dns_lists.check(client, &lists, threshold).await
    }

    /// What a domain has decided about a sender or its client. Anybody can write the name of an
    /// allowed sender, so it counts only if SPF confirms it.
    async fn sender_rule(
        &self,
        domain: &Domain,
        client: Client<'_>,
        sender: &ReversePath,
    ) -> Option<SenderRule> {
        let named = domain.filter.sender_rule(sender.as_ref().map_or("", Address::as_str));
        let is_authentic = match (named, &self.authenticator, sender) {
            (Some(SenderRule::Allow), Some(authenticator), Some(sender)) => {
                authenticator.confirms(client, sender).await
            }
            (named, ..) => named == Some(SenderRule::Block),
        };
        named.filter(|_| is_authentic).or_else(|| domain.filter.client_rule(client.ip))
    }

    /// Filter a message before it is accepted.
    pub async fn message(
        &self,
        arrived: Arrived<'_>,
        text: &mut dyn Source,
    ) -> Result<Marks, Refusal> {
        let view = self.cluster.view();
        if !checks_messages(&view) {
            return Ok(Marks::default());
        }
        // Otherwise each session would need 11 KB more.
        Box::pin(self.ask_all(&view, arrived, text)).await
    }

    async fn ask_all(
        &self,
        view: &State,
        arrived: Arrived<'_>,
        text: &mut dyn Source,
    ) -> Result<Marks, Refusal> {
        // Only operators receive mail without a domain, also reports of spam.
        let Some(domain) = shared(view, arrived.recipients) else { return Ok(Marks::default()) };
        let rule = self.sender_rule(domain, arrived.client, arrived.sender).await;
        let rules = Rules::new(view, domain, rule);
        if rules.mode == FilterMode::Off {
            return Ok(Marks::default());
        }
        let mut fields = Fields::default();
        if rules.mode == FilterMode::Tag
            && !rules.is_allowed
            && let Some(why) = self.listed(view, arrived.client.ip).await
        {
            fields.mark(None, &why);
        }
        let wait = view.settings().get(settings::filter::TIMEOUT);
        let (mut edits, mut envelope) = (Edits::default(), EnvelopeEdits::default());
        let mut text = Current { original: text, body: None };
        let client_name = match &self.authenticator {
            Some(authenticator) if view.filters().text => {
                authenticator.client_name(arrived.client.ip).await
            }
            _ => None,
        };
        let names = Names { own: &self.hostname, client: client_name.as_deref() };
        let domain = arrived.sender.as_ref().map_or("", Address::domain);
        let results = arrived.authentication.map(|found| found.field(domain)).unwrap_or_default();
        let milters = view.settings().get(settings::filter::MILTERS).unwrap_or_default();
        for address in milters.split(',').map(str::trim).filter(|address| !address.is_empty()) {
            let added = results.clone() + fields.text();
            let ask = async {
                let decision = milter::check(address, names, arrived, &added, &mut text).await?;
                match decision.envelope.foreign_recipient(view) {
                    Some(to) => Err(invalid(format!("no customer has the domain of <{to}>"))),
                    None => Ok(decision),
                }
            };
            match self.breaker(address).run(wait, milter::test(address), ask).await {
                Some(decision) => {
                    let (changes, path) = rules::follow(decision, address, &mut fields)?;
                    text.body = changes.body.clone().or(text.body);
                    edits.merge(changes);
                    envelope.merge(path);
                }
                None => rules.fail(MILTER, &mut fields)?,
            }
        }
        if let Some(url) = view.settings().get(settings::filter::RSPAMD)
            && let Some(bytes) = arrived.bytes
            && !rules.is_allowed
        {
            let ask = async {
                let bytes = text.bytes(bytes).await?;
                self.rspamd.check(url, names, arrived, bytes, &mut text).await
            };
            match self.breaker(RSPAMD).run(wait, self.rspamd.test(url), ask).await {
                Some(report) => edits.merge(rules.apply(report, &mut fields)?),
                None => rules.fail(RSPAMD, &mut fields)?,
            }
        }
        if envelope.removes_all(arrived.recipients) {
            let reply = Reply::new(550, Enhanced(5, 7, 1), "the message is not accepted");
            return Err(Refusal { reply, check: MILTER });
        }
        Ok(Marks { fields: fields.into_text(), edits, envelope })
    }
}

fn checks_messages(view: &State) -> bool {
    let filters = view.filters();
    filters.text || filters.dns_lists
}

fn invalid(why: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

/// The first domain of these recipients. The others have the same rules, see
/// [`Filters::recipient`].
fn shared<'a>(view: &'a State, recipients: &[Recipient]) -> Option<&'a Domain> {
    recipients.iter().find_map(|to| view.domains().get(to.address.domain()))
}

impl std::fmt::Debug for Filters {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Filters").finish_non_exhaustive()
    }
}
