//! Collects the data of a customer page from the replicated state, from every node, and from DNS.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mxfleet_cluster::{AgreedTime, Route, State as Tables};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::super::Shared;

use super::Login;
use super::records::Changes;
use crate::base::smtp::Destination;
use crate::base::system::clock::wall_ms;
use crate::fleet::peers::NodeAnswer;
use crate::interface::admin::domains::OwnershipRow;
use crate::service::customers::portal::{MailSummary, SummaryQuery};
use crate::service::mx::advice::{self, Advice, Adviser, NoOwnServer, Obstacle};
use crate::service::mx::mta_sts::AliasRow;
use crate::service::probe::Prober;

/// Domains that are shown, those with waiting mail first.
const DOMAINS_MAX: usize = 100;
/// Domains whose MX records are looked up.
const LOOKED_UP_MAX: usize = 10;
/// Recipients that are shown in each list.
const REFUSED_MAX: usize = 50;
/// How long other nodes and name servers have to answer.
const TIMEOUT: Duration = Duration::from_secs(4);

/// The data of a page.
#[derive(Default)]
pub(super) struct Gathered {
    pub(super) now_ms: u64,
    /// The time by which incidents and maintenance are judged.
    pub(super) agreed: AgreedTime,
    pub(super) domains: Vec<Domain>,
    /// Domains that are not shown.
    pub(super) more_domains: usize,
    /// Blocked recipients, those that are blocked longest first.
    pub(super) listed: Refusals,
    /// Recipients that the customer's server rejected, the newest first.
    pub(super) refused: Refusals,
    /// The reply of each node, in order of name.
    pub(super) replies: Vec<NodeAnswer<MailSummary>>,
}

/// One of the customer's domains.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Domain {
    pub(super) name: String,
    pub(super) route: String,
    /// The domain that it is an alias of.
    pub(super) alias_of: Option<String>,
    /// The fleet is its backup MX.
    pub(super) is_backup: bool,
    /// Waiting messages on all nodes that answered.
    pub(super) messages: usize,
    pub(super) oldest_seconds: Option<u64>,
    /// The last error on any node.
    pub(super) error: Option<String>,
    /// The required changes of its MX records, if they were looked up.
    pub(super) records: Option<Checked>,
    /// Whether it is verified, if that was looked up.
    pub(super) ownership: Option<OwnershipRow>,
    /// The records that its MTA-STS policy needs, if they were looked up.
    pub(super) mta_sts: Vec<AliasRow>,
}

/// The result of a check of a domain's MX records.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Checked {
    Compared(Changes),
    Unusable(NoOwnServer),
    /// Why they must not be changed yet.
    Waiting(String),
    /// Why the lookup failed.
    Failed(String),
}

/// Rejected recipients.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Refusals {
    pub(super) rows: Vec<Refusal>,
    /// Those that are not shown.
    pub(super) more: usize,
}

/// A rejected recipient.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Refusal {
    pub(super) address: String,
    pub(super) last_ms: u64,
    pub(super) times: usize,
    pub(super) until_ms: Option<u64>,
}

/// Collect everything in a few seconds. `None` if the replicated state cannot be read.
pub(super) async fn gather(shared: &Shared, login: &Login) -> Option<Gathered> {
    let customer = login.customer.id.clone();
    let mut query = shared
        .portal
        .summaries
        .ask(&SummaryQuery { customer: customer.clone(), deliver: false }, TIMEOUT);
    let (tables, now_ms) = (Arc::clone(&login.tables), wall_ms());
    let reading = tokio::task::spawn_blocking(move || read_state(&tables, &customer, now_ms));
    let mut replies = Vec::new();
    while let Some(one) = query.receiver.recv().await {
        replies.push(one);
    }
    replies.sort_by(|one, other| one.node.cmp(&other.node));
    let read = reading.await.inspect_err(|error| {
        tracing::error!(%error, "cannot read the state for a customer page");
    });
    let mut gathered = read.ok()?;
    add_up(&mut gathered.domains, &replies);
    gathered.replies = replies;
    gathered.agreed = shared.cluster.clock(now_ms).agreed();
    gathered.more_domains = gathered.domains.len().saturating_sub(DOMAINS_MAX);
    gathered.domains.truncate(DOMAINS_MAX);
    look_up(shared, &login.tables, &mut gathered.domains).await;
    Some(gathered)
}

/// The part from the replicated state. This checks every domain and address of the customer.
fn read_state(tables: &Tables, customer: &str, now_ms: u64) -> Gathered {
    let theirs: Vec<_> = tables.domains().of_customer(customer).collect();
    let names: BTreeSet<&str> = theirs.iter().map(|domain| domain.name.as_str()).collect();
    let (mut listed, mut refused) = (Vec::new(), Vec::new());
    for row in tables.blacklist().rejected_in(&names, now_ms) {
        let to = if row.listed_until_ms.is_some() { &mut listed } else { &mut refused };
        to.push((row.listed_until_ms, row.last_ms, row.address, row.times));
    }
    let domain = |row: &&mxfleet_cluster::Domain| Domain {
        name: row.name.clone(),
        route: row.route.to_string(),
        alias_of: row.alias_of().map(str::to_owned),
        is_backup: row.route == Route::Mx,
        ..Domain::default()
    };
    Gathered {
        now_ms,
        domains: theirs.iter().map(domain).collect(),
        listed: newest(listed),
        refused: newest(refused),
        ..Gathered::default()
    }
}

fn newest(mut rows: Vec<(Option<u64>, u64, &str, usize)>) -> Refusals {
    rows.sort_unstable_by(|one, other| other.cmp(one));
    let more = rows.len().saturating_sub(REFUSED_MAX);
    let row = |(until_ms, last_ms, address, times): (_, _, &str, _)| Refusal {
        address: address.to_owned(),
        last_ms,
        times,
        until_ms,
    };
    Refusals { rows: rows.into_iter().take(REFUSED_MAX).map(row).collect(), more }
}

/// Add the waiting mail of all nodes. Domains with the most messages come first.
fn add_up(domains: &mut [Domain], replies: &[NodeAnswer<MailSummary>]) {
    let mut at: BTreeMap<String, &mut Domain> =
        domains.iter_mut().map(|domain| (domain.name.clone(), domain)).collect();
    for found in replies.iter().filter_map(|one| one.answer.as_ref().ok()) {
        for row in &found.waiting {
            let destination = Destination::from(row.domain.as_str());
            let Some(domain) = at.get_mut(destination.domain()) else { continue };
            domain.messages += row.messages;
            domain.oldest_seconds = domain.oldest_seconds.max(row.oldest_seconds);
            domain.error = domain.error.take().or_else(|| row.error.clone());
        }
    }
    domains.sort_by(|a, b| b.messages.cmp(&a.messages).then_with(|| a.name.cmp(&b.name)));
}

/// Look up the records of the first domains.
async fn look_up(shared: &Shared, tables: &Arc<Tables>, domains: &mut [Domain]) {
    let mut asking = JoinSet::new();
    for (place, domain) in domains.iter().take(LOOKED_UP_MAX).enumerate() {
        let Some(row) = tables.domains().get(&domain.name).cloned() else { continue };
        let (prober, tables) = (shared.probes.local().clone(), Arc::clone(tables));
        let policies = shared.policies.clone();
        asking.spawn(async move {
            let ownership = OwnershipRow::look_up(prober.router(), &row);
            let mta_sts = policies.aliases(&tables, &row.name);
            (place, tokio::join!(check(&prober, &tables, &row.name), ownership, mta_sts))
        });
    }
    while let Some(ended) = asking.join_next().await {
        let Ok((place, (records, ownership, mta_sts))) = ended else { continue };
        if let Some(domain) = domains.get_mut(place) {
            (domain.records, domain.ownership) = (records, Some(ownership));
            domain.mta_sts = mta_sts;
        }
    }
}

/// Compare the MX records of a domain with those that it should have.
async fn check(prober: &Prober, tables: &Tables, name: &str) -> Option<Checked> {
    let (adviser, row) = (Adviser::public(tables), tables.domains().get(name)?);
    if adviser.names_of(&row.customer).is_empty() {
        return None; // a customer without MX names must not remove its records
    }
    let lookup =
        timeout(TIMEOUT, advice::look_up(prober.dns(), prober.router(), tables, name)).await;
    let advice = lookup.map(|lookup| adviser.advise(row, &lookup));
    if let Some(why) = advice.as_ref().ok().and_then(|advice| adviser.wait(row, advice, wall_ms()))
    {
        return Some(Checked::Waiting(why));
    }
    Some(match advice {
        Ok(Advice { now, wanted: Ok(wanted), .. }) => {
            Checked::Compared(Changes::between(name, &now, &wanted, row.route == Route::Mx))
        }
        Ok(Advice { wanted: Err(Obstacle::NoOwnServer(why)), .. }) => Checked::Unusable(why),
        Ok(Advice { wanted: Err(why), .. }) => Checked::Failed(why.to_string()),
        Err(_) => Checked::Failed("The name servers do not answer.".to_owned()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fleet::peers::QueryError;
    use crate::service::customers::portal::Waiting;

    #[test]
    fn waiting_mail_is_added_over_all_nodes_that_answer() {
        let domain = |name: &str| Domain { name: name.to_owned(), ..Domain::default() };
        let mut domains = vec![domain("acme.org"), domain("acme.test")];
        let waiting = |domain: &str, messages, oldest: u64, error: Option<&str>| Waiting {
            domain: domain.to_owned(),
            messages,
            oldest_seconds: Some(oldest),
            error: error.map(str::to_owned),
        };
        let reply = |node: &str, answer| NodeAnswer { node: node.to_owned(), answer };
        let found = |waiting| Ok(MailSummary { waiting, ..MailSummary::default() });
        let all = [
            reply("mx1", found(vec![waiting("acme.test", 2, 60, None)])),
            reply("mx2", Err(QueryError::Silent)),
            reply(
                "mx3",
                found(vec![
                    waiting("acme.test", 3, 20, Some("refused")),
                    waiting("acme.test", 0, 10, Some("blocked")),
                    waiting("strange.test", 9, 9, None),
                ]),
            ),
        ];
        add_up(&mut domains, &all);
        assert_eq!(domains[0].name, "acme.test");
        assert_eq!((domains[0].messages, domains[0].oldest_seconds), (5, Some(60)));
        assert_eq!(domains[0].error.as_deref(), Some("refused"));
        assert_eq!((domains[1].messages, domains[1].oldest_seconds), (0, None));
    }

    #[test]
    fn the_newest_recipients_are_shown_and_the_rest_is_counted() {
        let addresses: Vec<String> = (0..60).map(|n| format!("u{n}@acme.test")).collect();
        let rows = (0..60).zip(&addresses).map(|(n, address)| (None, n, address.as_str(), 1));
        let shown = newest(rows.collect());
        assert_eq!((shown.rows.len(), shown.more), (50, 10));
        assert_eq!((shown.rows[0].last_ms, shown.rows[49].last_ms), (59, 10));
    }
}
