//! Surveys the MX records of all domains: which of our names do they contain?

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use mxfleet_base::resolver::{Dns, LookupError};
use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::{Cluster, ProposeError};
use mxfleet_delivery::route::Router;
use mxfleet_state::domains::MtaStsMode;
use mxfleet_state::migrations::{Migration, MigrationCommand, SurveyRow};
use mxfleet_state::names::{NameCommand, NameStage};
use mxfleet_state::{Command, CommandError, State, settings};
use mxfleet_util::tick;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::adoption::{adopted_names, domain_result, summarize, used_names};
use super::mta_sts::PolicyReader;
use crate::mx::advice::{Adviser, Lookup, look_up};

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The pause after results could not be recorded, so that name servers are not asked in a loop.
const PAUSE_AFTER_ERROR: Duration = Duration::from_secs(30);
/// The most domains that are looked up concurrently. A domain whose name servers do not answer
/// occupies a slot for `dns_timeout`.
const LOOKUPS_MAX: usize = 128;
/// The most domains of one customer that are listed as blocked by their MTA-STS policy.
const DOMAINS_MAX: usize = 20;
/// The most customers or domains whose results one command records.
const BATCH_SIZE: usize = 200;
/// The actor name of this task's commands, for the audit log.
const ACTOR: &str = "survey";

/// The placeholder customer ID for the service's own domains. No real customer has this ID.
const SERVICE_CUSTOMER_ID: &str = "";

/// The result of a survey: for each customer ID, its domains in order of name, with their MX
/// records.
pub type SurveyResults = BTreeMap<String, Vec<(String, Lookup)>>;

/// Why the results of a survey were not recorded.
#[derive(Debug, thiserror::Error)]
pub enum SurveyError {
    /// The fleet reached no decision on the command, for example for lack of a quorum.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The replicated state refused the command.
    #[error(transparent)]
    Refused(#[from] CommandError),
}

/// The task that looks up customers' MX records: regularly while this node is the leader, when
/// there are new domains or names, and before decisions that depend on the result.
#[derive(Clone)]
pub struct Surveyor {
    cluster: Cluster,
    dns: Dns,
    router: Router,
    policies: PolicyReader,
    /// The progress of the newest survey that an operator is waiting for.
    watched: Arc<Mutex<Weak<Progress>>>,
}

/// How far a survey has come, in domains.
#[derive(Default)]
struct Progress {
    total: AtomicUsize,
    done: AtomicUsize,
    /// Whether our own resolver has stopped answering, so that the remaining domains are skipped.
    is_abandoned: AtomicBool,
}

impl Surveyor {
    pub(in crate::mx) fn new(cluster: Cluster, router: Router, policies: PolicyReader) -> Self {
        Self { cluster, dns: policies.dns.clone(), router, policies, watched: Arc::default() }
    }

    pub(in crate::mx) async fn run(self) {
        // `last` holds the replicated state that the last survey used, and the time at which the
        // last complete survey ended.
        let mut last: Option<(Arc<State>, Instant)> = None;
        loop {
            tick(CHECK_EVERY).await;
            let state = self.cluster.view();
            if !self.cluster.acts_for_fleet() || !state.names().has_any() {
                last = None;
                continue;
            }
            let every = state.settings().get(settings::mx::SURVEY_INTERVAL);
            let recent = last.take().filter(|(earlier, at)| {
                at.elapsed() < every && survey_inputs(earlier) == survey_inputs(&state)
            });
            let customers = match &recent {
                Some((earlier, _)) => {
                    let changed = state.domains().customers_changed_since(earlier.domains());
                    changed.into_iter().map(str::to_owned).collect()
                }
                None => all_customers(&state),
            };
            match self.record(&self.look_up(customers).await).await {
                Ok(_) => last = Some((state, recent.map_or_else(Instant::now, |(_, at)| at))),
                Err(error) => {
                    tracing::warn!(%error, "cannot record a survey of customers' MX records");
                    sleep(PAUSE_AFTER_ERROR).await;
                }
            }
        }
    }

    /// Looks up the MX records of all domains, and tracks the progress for a waiting operator.
    pub async fn look_up_all(&self) -> SurveyResults {
        let progress = Arc::new(Progress::default());
        *self.watched.lock() = Arc::downgrade(&progress);
        self.look_up_with(all_customers(&self.cluster.view()), &progress).await
    }

    /// Returns how many domains [`Self::look_up_all`] has looked up so far and their total, or
    /// `None` if it is not running.
    pub fn progress(&self) -> Option<(usize, usize)> {
        let progress = self.watched.lock().upgrade()?;
        Some((progress.done.load(Ordering::Relaxed), progress.total.load(Ordering::Relaxed)))
    }

    /// Looks up the MX records of all domains of `customers`.
    pub async fn look_up(&self, customers: Vec<String>) -> SurveyResults {
        self.look_up_with(customers, &Progress::default()).await
    }

    async fn look_up_with(&self, customers: Vec<String>, progress: &Progress) -> SurveyResults {
        let (state, mut findings, mut domains) =
            (&self.cluster.view(), SurveyResults::new(), Vec::new());
        for customer in customers {
            let rows = state.domains().of_customer(&customer).map(|row| row.name.as_str());
            let own = state.settings().own_domains().filter(|_| customer == SERVICE_CUSTOMER_ID);
            domains.extend(rows.chain(own).map(|name| (customer.clone(), name.to_owned())));
            findings.insert(customer, Vec::new());
        }
        progress.total.store(domains.len(), Ordering::Relaxed);
        let one = |(customer, domain): (String, String)| async move {
            let lookup = self.look_up_one(state, &domain, progress).await;
            progress.done.fetch_add(1, Ordering::Relaxed);
            (customer, domain, lookup)
        };
        let mut lookups = stream::iter(domains).map(one).buffer_unordered(LOOKUPS_MAX);
        while let Some((customer, domain, lookup)) = lookups.next().await {
            findings.entry(customer).or_default().push((domain, lookup));
        }
        findings.values_mut().for_each(|found| found.sort_by(|one, other| one.0.cmp(&other.0)));
        findings
    }

    async fn look_up_one(&self, state: &State, domain: &str, progress: &Progress) -> Lookup {
        if progress.is_abandoned.load(Ordering::Relaxed) {
            let (name, why) = (domain.to_owned(), "the DNS servers do not answer".to_owned());
            return Err(LookupError { name, why, is_silence: true, is_slow_name: false });
        }
        let replies = self.dns.reply_count();
        let lookup = look_up(&self.dns, &self.router, state, domain).await;
        let is_silence = lookup.as_ref().is_err_and(|error| error.is_silence);
        if is_silence && self.dns.reply_count() == replies && !self.dns.is_responsive().await {
            progress.is_abandoned.store(true, Ordering::Relaxed);
        }
        lookup
    }

    /// Records a survey's results for domains, customers and any open migration. Returns the number
    /// of customers whose MX names changed.
    ///
    /// # Errors
    ///
    /// Fails if a batch of results cannot be committed, as without a quorum, or is refused. Earlier
    /// batches stay recorded.
    pub async fn record(&self, findings: &SurveyResults) -> Result<u64, SurveyError> {
        let reassigned = self.record_names(findings).await?;
        if open_migration(&self.cluster.view()).is_some() {
            self.record_adoption(findings).await?;
        }
        Ok(reassigned)
    }

    /// Records the status of each domain, and assigns customers the MX names that they use. Returns
    /// the number of customers whose names changed.
    ///
    /// # Errors
    ///
    /// Fails if a batch of domains or customers cannot be committed, as without a quorum, or is
    /// refused. Earlier batches stay recorded.
    pub async fn record_names(&self, findings: &SurveyResults) -> Result<u64, SurveyError> {
        self.record_domains(findings).await?;
        let state = self.cluster.view();
        let adviser = Adviser::for_planning(&state);
        let rows = findings.iter().map(|(id, lookups)| used_names(&adviser, id, lookups));
        let rows: Vec<_> = rows.filter(|row| state.names().is_changed_by(row)).collect();
        let mut reassigned = 0;
        for rows in rows.chunks(BATCH_SIZE) {
            let command = Command::UsedNames(rows.to_vec());
            reassigned += self.cluster.change(ACTOR, wall_time(), command).await??;
        }
        if reassigned > 0 {
            tracing::info!(reassigned, "assigned customers the MX names that their domains use");
        }
        Ok(reassigned)
    }

    async fn record_domains(&self, findings: &SurveyResults) -> Result<(), SurveyError> {
        let (state, now) = (self.cluster.view(), wall_time());
        let adviser = Adviser::for_customers(&state);
        let changed = |(domain, lookup): &(String, Lookup)| {
            let is_own = state.settings().own_domains().any(|own| own == domain);
            let found = domain_result(
                &adviser,
                state.domains().get(domain).filter(|_| !is_own),
                lookup,
                now,
            );
            (!state.names().has_result(domain, &found)).then(|| (domain.clone(), found))
        };
        let rows: Vec<_> = findings.values().flatten().filter_map(changed).collect();
        for rows in rows.chunks(BATCH_SIZE) {
            let command = NameCommand::Surveyed { domains: rows.to_vec() };
            self.cluster.change(ACTOR, wall_time(), command).await??;
        }
        Ok(())
    }

    /// Records how far each surveyed customer has followed the newest migration.
    ///
    /// # Errors
    ///
    /// Fails if a batch of customers cannot be committed, as without a quorum, or is refused.
    /// Earlier batches stay recorded.
    pub async fn record_adoption(&self, findings: &SurveyResults) -> Result<(), SurveyError> {
        let (state, at) = (self.cluster.view(), wall_time());
        let Some(migration) = state.migrations().newest() else { return Ok(()) };
        let adviser = Adviser::for_planning(&state);
        let mut disallowed =
            self.blocked_by_policy(&state, policy_checks(&state, &adviser, findings)).await;
        let rows = findings.iter().map(|(customer, lookups)| SurveyRow {
            customer: customer.clone(),
            survey: summarize(&adviser, lookups, at),
            adopted: adopted_names(&adviser, lookups, &migration.introduce),
            disallowed_by: disallowed.remove(customer).unwrap_or_default(),
        });
        let rows: Vec<SurveyRow> = rows.collect();
        for rows in rows.chunks(BATCH_SIZE) {
            let command =
                MigrationCommand::Surveyed { migration: migration.id, rows: rows.to_vec() };
            self.cluster.change(ACTOR, at, command).await??;
        }
        Ok(())
    }

    /// Returns the domains whose MTA-STS policy does not allow their new MX names, by customer ID.
    async fn blocked_by_policy(
        &self,
        state: &State,
        checks: Vec<PolicyCheck>,
    ) -> BTreeMap<String, Vec<String>> {
        let one = |check: PolicyCheck| async move {
            (self.policies.allows(&check.domain, &check.names).await, check)
        };
        let mut results = stream::iter(checks).map(one).buffer_unordered(LOOKUPS_MAX);
        let mut disallowed: BTreeMap<String, Vec<String>> = BTreeMap::new();
        while let Some((is_allowed, check)) = results.next().await {
            // A failed lookup is no answer, so the result of the last survey stays.
            let step = state.migrations().step(&check.customer);
            let was_blocked = step.is_some_and(|step| step.disallowed_by.contains(&check.domain));
            if !is_allowed.unwrap_or(!was_blocked) {
                let domains = disallowed.entry(check.customer).or_default();
                domains.push(check.domain);
                domains.sort();
                domains.truncate(DOMAINS_MAX);
            }
        }
        disallowed
    }
}

/// Names that the MTA-STS policy of a domain must allow.
struct PolicyCheck {
    customer: String,
    domain: String,
    names: Vec<String>,
}

/// Returns the new MX names that each domain's MTA-STS policy must allow: the names that the domain
/// has yet to add, and the migration's names that it has added.
fn policy_checks(
    state: &State,
    adviser: &Adviser<'_>,
    findings: &SurveyResults,
) -> Vec<PolicyCheck> {
    let new = state.migrations().newest().map_or(&[][..], |migration| &migration.introduce);
    let check = |(domain, lookup): &(String, Lookup)| {
        // Policies that the fleet hosts need no check, because the fleet keeps them up to date.
        let is_own = state.mta_sts().mode(domain) == MtaStsMode::Off;
        let row = state.domains().get(domain).filter(|_| is_own)?;
        let advice = adviser.advise(row, lookup);
        let is_new = |name: &String| match advice.now.iter().any(|(_, has)| has == name) {
            true => new.contains(name),
            false => advice.has_leaving,
        };
        let names = advice.wanted.iter().flatten().map(|(_, name)| name.clone());
        let names: Vec<String> = names.filter(is_new).collect();
        let (customer, domain) = (row.customer.clone(), domain.clone());
        (!names.is_empty()).then_some(PolicyCheck { customer, domain, names })
    };
    findings.values().flatten().filter_map(check).collect()
}

fn all_customers(state: &State) -> Vec<String> {
    state
        .customers()
        .iter()
        .map(|row| row.id.clone())
        .chain([SERVICE_CUSTOMER_ID.to_owned()])
        .collect()
}

/// Returns the parts of the state that survey results depend on, apart from customers' domains. A
/// change requires a complete survey.
fn survey_inputs(state: &State) -> (Vec<(&str, NameStage, bool)>, Vec<&str>) {
    let names = state.names().iter().filter(|row| row.desired_host().is_some());
    (
        names.map(|row| (row.name.as_str(), row.stage, row.is_missing)).collect(),
        state.settings().own_domains().collect(),
    )
}

fn open_migration(state: &State) -> Option<&Migration> {
    state.migrations().newest().filter(|migration| migration.is_open())
}
