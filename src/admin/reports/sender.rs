//! The leader sends the reports that are due, in batches.
//!
//! It records that it begins a batch, stores its reports, and records that it has finished. If it
//! stops in between, the next leader sends the reports that are in no host's trace.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use mxfleet_base::smtp::Address;
use mxfleet_base::system::clock::wall_time;
use mxfleet_base::system::secret::Secret;
use mxfleet_inbound::policy::contacts::contacts;
use mxfleet_service::customers::links;
use mxfleet_service::customers::mail::are_notifications_on;
use mxfleet_service::report::{CustomerReport, Findings};
use mxfleet_spool::Queued;
use mxfleet_state::customers::{Customer, CustomerStatus};
use mxfleet_state::reports::{Begun, DueReport, ReportCommand};
use mxfleet_state::settings::ReportFrequency;
use mxfleet_state::{OwnerId, State};
use mxfleet_util::{AgreedTime, UnixTime, random_id, tick};

use super::{Survey, survey};
use crate::operators::new_secret;
use crate::stats::days::Coverage;
use crate::trace::{self, TraceCall};
use crate::{Admin, Answer};

const CHECK_EVERY: Duration = Duration::from_secs(5);
/// The number of customers in a batch, for which each host reads its kept mail once.
const BATCH_CUSTOMERS: usize = 20;
/// The pause between two batches, so that overdue reports leave the disk and the queue to other mail.
const BATCH_PAUSE: Duration = Duration::from_millis(250);
/// How long after a failure the mail of its host is taken over, and its reports are in a trace.
const SETTLE_TIME: Duration = Duration::from_secs(20);
/// How long reports wait for a host that neither answers nor is lost.
const HOST_WAIT_MAX: Duration = Duration::from_hours(1);
const ACTOR: &str = "reports";

struct Sender {
    admin: Arc<Admin>,
    /// When this host last could not see all mail and reports of the others.
    unsettled_at: Instant,
    /// When all hosts last answered, or were not needed.
    complete_at: Instant,
}

/// A report that is ready to be sent.
struct Ready<'a> {
    customer: &'a Customer,
    due: DueReport,
    findings: Findings,
    secret: Secret,
}

/// Sends reports whenever this node acts for the fleet, until the future is dropped.
pub fn send_reports(admin: Arc<Admin>) -> BoxFuture<'static, ()> {
    let mut sender = Sender { admin, unsettled_at: Instant::now(), complete_at: Instant::now() };
    Box::pin(async move {
        let mut is_failing = false;
        loop {
            tick(CHECK_EVERY).await;
            let sent = sender.send_due().await;
            if let Err(error) = &sent {
                sender.unsettled_at = Instant::now();
                if !is_failing {
                    tracing::warn!(%error, "cannot send reports to customers yet");
                }
            }
            is_failing = sent.is_err();
        }
    })
}

impl Sender {
    fn may_send(&self) -> bool {
        self.admin.cluster.acts_for_fleet() && are_notifications_on(&self.admin.view())
    }

    async fn send_due(&mut self) -> Answer<()> {
        if !self.may_send() {
            (self.unsettled_at, self.complete_at) = (Instant::now(), Instant::now());
            return Ok(());
        }
        let (state, now) = (self.admin.view(), self.admin.now());
        let is_due = |row: &Customer| state.reports(&row.id).due(now.time()).is_some();
        let due = state.has_reports().then(|| state.customers().page("", usize::MAX, is_due));
        let due = Vec::from_iter(due.into_iter().flatten().map(|row| row.id.as_str()));
        if due.is_empty() {
            self.complete_at = Instant::now();
            return Ok(());
        }
        let coverage = Coverage::refresh(&self.admin).await?;
        for batch in due.chunks(BATCH_CUSTOMERS) {
            if !self.may_send() || !coverage.is_caught_up() {
                break;
            }
            self.send_batch(batch, &coverage, now).await?;
            tick(BATCH_PAUSE).await;
        }
        let state = self.admin.view();
        let waiting = due.iter().filter(|id| state.reports(id).due(now.time()).is_some()).count();
        if waiting < due.len() {
            tracing::info!(done = due.len() - waiting, waiting, "handled reports to customers");
        }
        Ok(())
    }

    async fn send_batch(
        &mut self,
        ids: &[&str],
        coverage: &Coverage,
        now: AgreedTime,
    ) -> Answer<()> {
        let (admin, state) = (Arc::clone(&self.admin), self.admin.view());
        admin.mailer.check_can_queue(&state)?;
        let due =
            |id: &&str| Some((state.customers().get(id)?, state.reports(id).due(now.time())?));
        let due = Vec::from_iter(ids.iter().filter_map(due));
        let owner = |row: &Customer| state.customers().owner(&row.id);
        let periods = due.iter().map(|(row, due)| (owner(row), due.period.clone())).collect();
        let Survey { mut findings, lacks_host } = survey(&admin, coverage, periods).await?;
        let is_settled = self.settle(lacks_host);

        let (mut ready, mut finished) = (Vec::new(), Vec::new());
        for (customer, due) in due {
            let findings = findings.remove(&owner(customer)).unwrap_or_default();
            let has_mail =
                findings.is_partial || findings.totals.quarantined + findings.totals.failed > 0;
            if !is_settled && (has_mail || due.begun_at.is_some()) {
                continue;
            }
            match is_needed(&state, customer, &findings, now) {
                true => ready.push(Ready { customer, due, findings, secret: new_secret()? }),
                false => finished.push((customer.id.clone(), owner(customer), due.period.end)),
            }
        }
        // Delivery begins only afterward. A crash can take the last records of the trace with it,
        // but then the reports are still in the spool, and their delivery is traced.
        let mut stored = Vec::new();
        let result = self.store_batch(&state, &ready, finished, &mut stored).await;
        stored.into_iter().for_each(|report| admin.deliveries.accept(report));
        result
    }

    /// Stores the `ready` reports, and records them together with the `finished` periods.
    async fn store_batch(
        &self,
        state: &State,
        ready: &[Ready<'_>],
        mut finished: Vec<(String, OwnerId, UnixTime)>,
        stored: &mut Vec<Queued>,
    ) -> Answer<()> {
        let cluster = &self.admin.cluster;
        if !ready.is_empty() {
            let begun = ready.iter().map(|report| report.begun(state)).collect();
            cluster.change(ACTOR, wall_time(), ReportCommand::Begin(begun)).await??;
        }
        for report @ Ready { customer: Customer { id, .. }, due, .. } in ready {
            if self.store(report, stored).await? {
                finished.push((id.clone(), state.customers().owner(id), due.period.end));
            }
        }
        if !finished.is_empty() {
            cluster.change(ACTOR, wall_time(), ReportCommand::Finish(finished)).await??;
        }
        Ok(())
    }

    /// Returns whether the hosts' answers have all kept mail and all queued reports, or waiting for
    /// that takes too long.
    fn settle(&mut self, lacks_host: bool) -> bool {
        if !lacks_host {
            self.complete_at = Instant::now();
        }
        if lacks_host && self.complete_at.elapsed() < HOST_WAIT_MAX {
            self.unsettled_at = Instant::now();
        }
        self.unsettled_at.elapsed() >= SETTLE_TIME
    }

    /// Stores a report for each contact that lacks it. Returns `false` if that is no longer up to
    /// this host.
    async fn store(&self, ready: &Ready<'_>, stored: &mut Vec<Queued>) -> Answer<bool> {
        let (Ready { customer, due, findings, secret }, state) = (ready, self.admin.view());
        let page = links::url(&state, secret);
        let report =
            CustomerReport::new(&state, customer, findings, page.as_deref(), self.admin.now());
        for contact in subscribers(&state, customer) {
            if due.begun_at.is_some() && self.was_queued(&report.id(&contact)).await? {
                continue;
            }
            if state.report_link(&secret.hash()).is_none() || !self.may_send() {
                return Ok(false);
            }
            let draft = report.draft(Some(&contact));
            stored.push(self.admin.mailer.store(&state, &[contact], &draft).await?);
        }
        Ok(true)
    }

    async fn was_queued(&self, id: &str) -> Answer<bool> {
        for domain in self.admin.mailer.id_domains(&self.admin.view()) {
            let call =
                TraceCall { message_id: Some(format!("<{id}@{domain}>")), ..TraceCall::default() };
            if trace::search(&self.admin.trace, &call, None).await?.is_found {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl Ready<'_> {
    fn begun(&self, state: &State) -> Begun {
        Begun {
            customer: self.customer.id.clone(),
            version: state.customers().version(&self.customer.id),
            since: self.due.period.start,
            until: self.due.period.end,
            after: self.due.begun_at,
            link: self.secret.hash(),
            salt: random_id(),
        }
    }
}

pub(crate) fn subscribers(state: &State, customer: &Customer) -> Vec<Address> {
    let mut all = contacts(customer);
    all.retain(|contact| state.reports(&customer.id).is_subscribed(contact.as_str()));
    all
}

/// Returns whether a customer gets its report. A suspended one could release nothing.
fn is_needed(state: &State, customer: &Customer, findings: &Findings, now: AgreedTime) -> bool {
    customer.status == CustomerStatus::Active
        && !subscribers(state, customer).is_empty()
        && (state.reports(&customer.id).frequency() == ReportFrequency::Weekly
            || CustomerReport::new(state, customer, findings, None, now).has_rows())
}
