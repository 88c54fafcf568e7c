//! The checks of outgoing mail: this host's DNS records, and the routes that it may use.

use std::collections::HashSet;
use std::net::IpAddr;
use std::pin::pin;

use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use mxfleet_base::authentication::Client;
use mxfleet_base::smtp::authentication::Finding;
use mxfleet_base::smtp::{Address, Destination, Recipient};
use mxfleet_delivery::route::RouteFailure;
use mxfleet_reports::signing;
use mxfleet_state::domains::{Domain, Proof, route_label};
use mxfleet_state::{Route, State, domain_of, settings};
use tokio::time::sleep;

use super::{CHECK_TIMEOUT, Examination, Parts, with_check_timeout};
use crate::health::Severity::Degraded;
use crate::health::{Check, Problem};
use crate::probe::is_private;

/// The maximum number of routes that are resolved concurrently.
const LOOKUPS_MAX: usize = 64;
/// The maximum number of forbidden routes that are listed individually.
const LISTED_ROUTES_MAX: usize = 5;

/// Checks this host's outbound addresses, the DKIM record, the operators' mailboxes and all routes.
pub(super) async fn examine(parts: &Parts) -> Examination {
    let state = parts.host.cluster.view();
    let (addresses, dkim, roles, mut found) = tokio::join!(
        with_check_timeout(
            Check::Address,
            "the lookup of its addresses",
            check_addresses(parts, &state)
        ),
        with_check_timeout(
            Check::Notification,
            "the lookup of the DKIM record",
            check_dkim(parts, &state)
        ),
        with_check_timeout(
            Check::Notification,
            "the lookup of service.operators",
            check_role_addresses(parts, &state)
        ),
        check_routes(parts, &state),
    );
    for result in [addresses, dkim.map(Vec::from_iter), roles] {
        found.problems.extend(result.unwrap_or_else(|late| vec![late]));
    }
    found
}

async fn check_addresses(parts: &Parts, state: &State) -> Vec<Problem> {
    let own = parts.host.cluster.node_id().and_then(|id| state.hosts().get(id));
    let Some(host) = own.filter(|host| host.is_in_service()) else { return Vec::new() };
    let all = host.delivery_addresses();
    if all.is_empty() {
        let cause = "the address that it delivers from is not known, so customers cannot allow it";
        let remedy = "Run `mxfleet host set NAME --outbound ADDRESS`.";
        return vec![Degraded.problem(Check::Address, cause, remedy)];
    }
    let check = async |ip| {
        let (name, spf) = tokio::join!(
            parts.prober.reverse_dns_problem(&parts.host.hostname, ip),
            check_spf(parts, state, ip)
        );
        let remedy = "The PTR record of the address must name node.hostname, and that name must \
                      lead back to the address.";
        [name.map(|cause| Degraded.problem(Check::Address, cause, remedy)), spf]
    };
    join_all(all.into_iter().map(check)).await.into_iter().flatten().flatten().collect()
}

/// Checks that the SPF record of the hostname allows `ip`. Generated mail has no envelope sender,
/// so receivers check the hostname (RFC 7208 section 2.4). The check is skipped with a smarthost,
/// which sends from its own addresses.
async fn check_spf(parts: &Parts, state: &State, ip: IpAddr) -> Option<Problem> {
    let is_direct = state.settings().get(settings::delivery::SMARTHOST).is_none();
    let sender = Address::parse(&format!("postmaster@{}", parts.host.hostname), true);
    let sender = sender.ok().filter(|_| is_direct && !is_private(ip))?;
    let (domain, kind) = (sender.domain(), if ip.is_ipv4() { "ip4" } else { "ip6" });
    let client = Client { ip, helo: &parts.host.hostname };
    match parts.authenticator.check_spf(client, &sender).await {
        Finding::Pass => return None,
        Finding::TempError => {
            return Some(failed_lookup(
                Check::Address,
                format!("cannot look up the SPF record of {domain}"),
            ));
        }
        Finding::None
        | Finding::Fail
        | Finding::SoftFail
        | Finding::Neutral
        | Finding::PermError => {}
    }
    let cause = format!("SPF of {domain} does not allow {ip}, so notifications may be rejected");
    let remedy = format!("Add `{kind}:{ip}` to the TXT record `v=spf1 ...` of {domain}.");
    Some(Degraded.problem(Check::Address, cause, remedy))
}

async fn check_dkim(parts: &Parts, state: &State) -> Option<Problem> {
    let cause = match state.dkim_key() {
        None => "notifications and bounces have no DKIM signature, because there is no key".into(),
        Some(key) => {
            let domain = signing::signing_domain(state, &parts.host.hostname);
            let (name, text) = signing::key_txt_record(key, &domain);
            let record = Proof { name, text };
            match parts.host.router.is_published(&record).await {
                Ok(true) => return None,
                Ok(false) => format!("the DKIM record {} is missing or differs", record.name),
                Err(why) => {
                    let cause = format!("cannot look up the DKIM record {}: {why}", record.name);
                    return Some(failed_lookup(Check::Notification, cause));
                }
            }
        }
    };
    let remedy = "Publish the record that `mxfleet notification dkim` prints.";
    Some(Degraded.problem(Check::Notification, cause, remedy))
}

/// Returns the problem that a record cannot be looked up. The record itself may be right.
fn failed_lookup(check: Check, cause: String) -> Problem {
    Degraded.problem(check, cause, "Check the name servers of that domain, and try again.")
}

/// Checks that mail to role addresses such as `postmaster@` can reach the operators.
async fn check_role_addresses(parts: &Parts, state: &State) -> Vec<Problem> {
    let remedy = "Name mailboxes outside the fleet: `mxfleet settings set service.operators \
                  ADDRESS`.";
    let problem = |cause: String| Degraded.problem(Check::Notification, cause, remedy);
    if state.settings().operators().next().is_none() {
        let cause = "nobody reads mail to postmaster@ and abuse@: service.operators is empty";
        return vec![problem(cause.to_owned())];
    }
    let check = async |address: &str| {
        let to = Destination::Generated(domain_of(address).to_ascii_lowercase().into(), None);
        let to = to.for_recipient(state, &Recipient::new(Address::parse(address, true).ok()?));
        let why = parts.host.router.hops(&to).await.err()?;
        Some(problem(format!("mail to role addresses cannot reach {address}: {why}")))
    };
    join_all(state.settings().operators().map(check)).await.into_iter().flatten().collect()
}

/// Reports the routes that this host is forbidden to use. A server that is down or unknown causes
/// an incident instead.
async fn check_routes(parts: &Parts, state: &State) -> Examination {
    let mut seen = HashSet::new();
    let is_new = |row: &&Domain| match &row.route {
        Route::Alias(_) => false,
        Route::Mx => !row.name.starts_with('*'),
        Route::Servers(_) | Route::MxOf { .. } => seen.insert(row.route.to_string()),
    };
    let routes = state.domains().iter().flat_map(|row| state.domains().own_routes(row));
    let names: Vec<String> = routes.filter(is_new).map(|row| row.name.clone()).collect();
    let (total, mut checked, mut forbidden) = (names.len(), 0, Vec::new());
    let look = |name: String| async move {
        let why = parts.host.router.hops(&Destination::for_domain(state, &name)).await.err();
        let why = why.filter(RouteFailure::is_forbidden)?.for_operators();
        Some(format!("it cannot deliver mail for {}: {why}", route_label(&name)))
    };
    let lookups = stream::iter(names).map(look).buffer_unordered(LOOKUPS_MAX);
    let mut lookups = pin!(lookups.take_until(sleep(CHECK_TIMEOUT)));
    while let Some(found) = lookups.next().await {
        checked += 1;
        forbidden.extend(found);
    }
    forbidden.sort();
    let more = forbidden.split_off(forbidden.len().min(LISTED_ROUTES_MAX)).len();
    forbidden.extend((more > 0).then(|| format!("it will not use {more} more routes")));
    let remedy = "Correct the route with `mxfleet domain set`, or change `[delivery]` in the \
                  configuration and restart the node.";
    let late = format!("{} of {total} routes, because the lookups took too long", total - checked);
    Examination {
        problems: forbidden
            .into_iter()
            .map(|it| Degraded.problem(Check::Route, it, remedy))
            .collect(),
        omissions: Vec::from_iter((checked < total).then_some(late)),
        ..Examination::default()
    }
}
