//! The ownership of a domain: its verification, the claim to its name, and the mail of earlier
//! owners.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use mxfleet_delivery::route::{Ownership, Router};
use mxfleet_fleet::stats::StatsQuery;
use mxfleet_reports::stats::Scope;
use mxfleet_state::domains::{Claim, Domain, Proof};
use mxfleet_state::{State, abbreviated_list};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::DomainArgs;
use crate::own::explicit_value;
use crate::protocol::{ApiError, CallOptions};
use crate::{Admin, Answer, domain_name};

/// The time limit for the DNS lookups that verify a domain while a user waits.
const DNS_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a change waits for other hosts to report their queues, in order to warn about mail for
/// former owners.
const QUEUES_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether a domain is verified, which decides whether bounces and notifications to it use its
/// route.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OwnershipRow {
    /// Whether DNS shows that the domain uses this service or belongs to its customer; absent if
    /// DNS does not answer.
    pub verified: Option<bool>,
    /// An explanation of the verification status, for display.
    pub text: String,
    /// The TXT record that verifies the domain, as a line of a zone file.
    pub record: String,
}

impl OwnershipRow {
    /// Checks in DNS whether `domain` is verified.
    pub async fn look_up(router: &Router, domain: &Domain) -> Self {
        let found = match timeout(DNS_TIMEOUT, router.ownership(domain)).await {
            Ok(found) => found.map_err(|error| error.to_string()),
            Err(_) => Err("the name servers do not answer".to_owned()),
        };
        let verified = found.as_ref().ok().map(|found| *found != Ownership::Unverified);
        let text = match found {
            Ok(Ownership::Mx) => "The domain uses this service, as its MX records show.".to_owned(),
            Ok(Ownership::Txt) => "The domain is verified by its TXT record.".to_owned(),
            Ok(Ownership::Assumed) => "The domain needs no verification.".to_owned(),
            Ok(Ownership::Unverified) => {
                let text = "The domain is not verified, so bounces and notifications to it go to \
                            its MX hosts. To verify it, point an MX record to us, or publish this \
                            record:";
                text.to_owned()
            }
            Err(why) => format!(
                "It is unknown whether the domain is verified: {why}. It needs an MX record that \
                 points to us, or this record:"
            ),
        };
        Self { verified, text, record: Proof::new(&domain.name, &domain.customer).to_string() }
    }

    /// Returns the TXT record to publish, unless the domain is known to be verified.
    pub fn missing_record(&self) -> Option<&str> {
        (self.verified != Some(true)).then_some(&self.record)
    }
}

/// Returns the claim with which this call gives a domain to a customer. DNS is queried only if the
/// claim needs a TXT record.
pub(super) async fn claim(
    admin: &Admin,
    state: &State,
    args: &DomainArgs,
    options: &CallOptions,
) -> Answer<Claim> {
    let usual = if options.is_restricted { Claim::Order } else { Claim::Admin };
    let customer_of = |name: &str| Some(&state.domains().get(&domain_name(name).ok()?)?.customer);
    let customer = explicit_value(&args.values.customer)
        .or_else(|| customer_of(explicit_value(&args.values.alias_of)?));
    // An invalid name or a missing customer is reported later, by planning.
    let (Ok(name), Some(customer)) = (domain_name(&args.name), customer) else { return Ok(usual) };
    // An existing claim is kept, because a repeated request must produce the same command.
    if let Some(row) = state.domains().get(&name).filter(|row| row.customer == *customer) {
        return Ok(row.claim);
    }
    if explicit_value(&args.values.allow_overlap) == Some(&true) {
        let forbidden = || ApiError::forbidden("only an admin can allow an overlap");
        return (!options.is_restricted).then_some(Claim::Override).ok_or_else(forbidden);
    }
    if state.check_claim(&name, customer, usual).is_ok() {
        return Ok(usual);
    }
    // If DNS does not answer, the usual claim applies, so the fleet refuses the name and asks for
    // the TXT record.
    let found = timeout(DNS_TIMEOUT, admin.router.is_published(&Proof::new(&name, customer))).await;
    Ok(if found == Ok(Ok(true)) { Claim::TxtRecord } else { usual })
}

/// Returns a warning if a domain has lost its recipient list or sender rules by moving to another
/// customer.
pub(super) fn deleted_values_warning(
    before: &State,
    after: &State,
    old: &Domain,
) -> Option<String> {
    let new = after.domains().get(&old.name).filter(|new| new.owner != old.owner)?;
    let [had_list, has_list] = [before, after].map(|at| at.recipients().list(&old.name).is_some());
    let has_lost_route = old.options.second_route.is_some() && new.options.second_route.is_none();
    let route = if has_lost_route { "second route, " } else { "" };
    (has_lost_route || (had_list && !has_list) || new.senders.len() < old.senders.len()).then(
        || {
            format!(
                "the {route}recipient list and sender rules of customer {} were deleted",
                old.customer
            )
        },
    )
}

/// Returns a warning if the domain `name` had no earlier owner, because the operator probably means
/// another domain.
pub(super) fn nothing_to_hand_over(state: &State, name: &str) -> Option<String> {
    (!state.domains().was_owned(name)).then(|| {
        format!(
            "{name} had no earlier owner. Mail waits under the name that accepted it, which \
             `mxfleet queue summary` shows: add that name again, and hand it over"
        )
    })
}

/// Returns warnings if mail is queued for former owners of the domains `names`, and no current
/// domain delivers it.
pub(crate) async fn stranded_mail(admin: &Admin, names: &[String]) -> Vec<String> {
    let (state, mut scopes) = (admin.view(), HashMap::new());
    for name in names {
        let former = state.domains().former_owners(name);
        let stranded = former.filter(|owner| state.row_of_queue(name, Some(*owner)).is_none());
        scopes.extend(stranded.map(|owner| (Scope::of(owner, Some(name)), name.as_str())));
    }
    let (mut warnings, mut found, mut recipients) = (Vec::new(), BTreeSet::new(), 0);
    if scopes.is_empty() {
        return warnings;
    }
    let mut replies = admin.stats.ask(&StatsQuery::Sample, QUEUES_TIMEOUT).receiver;
    while let Some(reply) = replies.recv().await {
        if reply.answer.is_err() {
            warnings.push(format!("{} does not answer, and may have queued mail", reply.node));
        }
        let queued = reply.answer.into_iter().flat_map(|answer| answer.queued);
        for (name, count) in queued.filter_map(|(of, count)| Some((*scopes.get(&of)?, count))) {
            found.insert(name);
            recipients += count;
        }
    }
    warnings.extend((recipients > 0).then(|| {
        format!(
            "mail is still queued for the former owner of {} (recipients: {recipients}). It fails \
             after queue.lifetime, unless that customer gets the domain back, or an admin gives \
             it to the next one with `mxfleet domain hand-over`",
            abbreviated_list(&Vec::from_iter(found))
        )
    }));
    warnings
}
