//! The call that shows how to configure a customer's servers to accept our mail, and tests whether
//! they do.

use std::collections::BTreeSet;

use mxfleet_base::smtp::Address;
use mxfleet_base::system::clock::wall_time;
use mxfleet_service::customers::onboarding::{
    DeliveryHosts, Guide, filter_by_obstacle, guides, sort_likely_first,
};
use mxfleet_service::probe::{NotTested, Requester, TestResult, tested_domain};
use mxfleet_state::domains::Domain;
use mxfleet_state::{Route, State};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use super::super::protocol::{ApiError, CallOptions};
use super::super::{Admin, Answer, domain_name, probe};
use super::no_such_domain;

/// What the administrators of a domain need to allow our mail.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OnboardingRow {
    pub domain: String,
    /// The fleet's outbound addresses, which the customer's servers must allow.
    #[serde(flatten)]
    pub hosts: DeliveryHosts,
    /// Configuration guides for common mail servers. After a test, only the guides that solve its
    /// problem.
    pub guides: Vec<Guide>,
    /// Problems with the fleet's own addresses and reverse DNS, which the operators should solve.
    pub warnings: Vec<String>,
    /// The result of the test message.
    pub test: Option<TestResult>,
}

pub(super) async fn answer(
    admin: &Admin,
    name: &str,
    server: Option<&str>,
    test: Option<&str>,
    options: &CallOptions,
) -> Answer<OnboardingRow> {
    let (domain, state) = (domain_name(name)?, admin.view());
    let row = state.domains().get(&domain).ok_or_else(|| no_such_domain(&domain))?;
    let hosts = DeliveryHosts::of(&state, wall_time());
    let mut guides = guides_for(&state, state.domains().target(row), &hosts, server)?;
    let test = match test {
        Some(recipient) => Some(send_test(admin, recipient, row, options).await?),
        None => None,
    };
    if let Some(test) = &test {
        guides =
            test.obstacle.map(|obstacle| filter_by_obstacle(guides, obstacle)).unwrap_or_default();
    }
    let is_for_operators = test.is_none() && options.customer.is_none();
    let warnings = if is_for_operators { warnings(admin, &state).await } else { Vec::new() };
    Ok(OnboardingRow { domain, hosts, guides, warnings, test })
}

/// Returns the guide for `server` if given, or else the guides that the host names in the domain's
/// routes suggest, or else all guides.
fn guides_for(
    state: &State,
    row: &Domain,
    hosts: &DeliveryHosts,
    server: Option<&str>,
) -> Result<Vec<Guide>, ApiError> {
    let mut all = guides(&hosts.addresses, &row.name, row.route == Route::Mx);
    if let Some(server) = server {
        let ids: Vec<String> = all.iter().map(|guide| guide.id.clone()).collect();
        all.retain(|guide| guide.id == server);
        if all.is_empty() {
            let (server, ids) = (server.escape_debug(), ids.join(", "));
            return Err(ApiError::invalid(format!("there is no guide for {server}, only {ids}")));
        }
    } else {
        let mut likely = BTreeSet::new();
        for route in state.domains().routes(row) {
            let Route::Servers(servers) = &route.route else { return Ok(all) };
            if !sort_likely_first(&mut all, servers.iter().map(|server| server.host.as_str())) {
                return Ok(all);
            }
            likely.extend(all.first().map(|guide| guide.id.clone()));
        }
        all.retain(|guide| likely.contains(&guide.id));
    }
    Ok(all)
}

async fn send_test(
    admin: &Admin,
    recipient: &str,
    row: &Domain,
    options: &CallOptions,
) -> Answer<TestResult> {
    let domain = row.name.as_str();
    let invalid = || {
        ApiError::invalid(format!("{} is not a recipient of {domain}", recipient.escape_debug()))
    };
    let address = match recipient.contains('@') {
        true => Address::parse(recipient, true),
        false => Address::parse(&format!("{recipient}@{}", tested_domain(domain)), true),
    };
    let address = address.map_err(|_| invalid())?;
    if admin.view().row_of(address.domain()).is_none_or(|row| row.name != domain) {
        return Err(invalid());
    }
    let visitor = options.customer.as_ref().map(|customer| customer.client);
    let (requester, _permit) = probe::admit(admin, visitor, row.target_name())?;
    let sent = admin.probes.local().send_test_message(&address, requester).await;
    sent.map_err(|NotTested(why)| match requester {
        Requester::Operator => ApiError::conflict(why),
        Requester::Visitor => {
            tracing::warn!(%why, "cannot send a test message for a customer");
            ApiError::unavailable("no message was sent: the test is not available at the moment")
        }
    })
}

/// Returns warnings about hosts whose outbound address is unknown, or has DNS records that
/// customers' servers may distrust.
async fn warnings(admin: &Admin, state: &State) -> Vec<String> {
    let mut checks = JoinSet::new();
    for (place, (host, addresses)) in state.hosts().with_delivery_addresses().enumerate() {
        for ip in addresses {
            let (prober, hostname) = (admin.probes.local().clone(), host.outbound.hostname.clone());
            checks
                .spawn(async move { (place, ip, prober.reverse_dns_problem(&hostname, ip).await) });
        }
    }
    let mut found = mxfleet_util::results_of(checks).await;
    found.sort();
    let mut warnings: Vec<String> = found.into_iter().filter_map(|(_, _, why)| why).collect();
    for host in state.hosts().iter().filter(|host| host.is_in_service()) {
        if host.delivery_addresses().is_empty() {
            let name = &host.name;
            warnings.push(format!(
                "the address that {name} delivers from is not known; set it with `mxfleet host set \
                 {name} --outbound ADDRESS`"
            ));
        }
    }
    warnings
}
