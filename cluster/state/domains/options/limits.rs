//! Checks the limits of domain options that their types do not enforce.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::OptionValue;
use crate::route::SERVERS_MAX;
use crate::settings::Key;
use crate::{CommandError, Route, Size, TlsPolicy, is_host_name};

/// The valid range of `connections_max`. No mail server takes more connections from one client.
const CONNECTIONS: RangeInclusive<u32> = 1..=1000;
/// The valid range of `queue_lifetime`. Mail that waits longer would only fill the spool.
const LIFETIME: RangeInclusive<Duration> = Duration::from_hours(1)..=Duration::from_hours(30 * 24);

type CheckResult = Result<(), CommandError>;

fn require(holds: bool, rule: &str) -> CheckResult {
    if holds { Ok(()) } else { Err(CommandError::invalid(rule)) }
}

pub(super) fn pinned_names(tls: &TlsPolicy) -> CheckResult {
    let TlsPolicy::Pinned(names) = tls else { return Ok(()) };
    let holds = (1..=SERVERS_MAX).contains(&names.len()) && names.iter().all(|n| is_host_name(n));
    require(holds, "the pinned names are 1 to 20 host names")
}

pub(super) fn second_tls(tls: &Option<TlsPolicy>) -> CheckResult {
    tls.as_ref().map_or(Ok(()), pinned_names)
}

/// Refuses `mx`. Our advice on MX records follows the first route, and would make such mail loop.
pub(super) fn second_route(route: &Option<Route>) -> CheckResult {
    let rule = "a second route cannot be `mx`; name its servers, or write mx:NAME";
    require(*route != Some(Route::Mx), rule)
}

pub(super) fn connections(count: &Option<u32>) -> CheckResult {
    let holds = count.is_none_or(|count| CONNECTIONS.contains(&count));
    require(holds, "the maximum number of connections is 1 to 1000")
}

pub(super) fn lifetime(lifetime: &Option<Duration>) -> CheckResult {
    let holds = lifetime.is_none_or(|lifetime| LIFETIME.contains(&lifetime));
    require(holds, "the queue lifetime is 1 hour to 30 days")
}

/// Checks that a size limit is at least 64 KiB (RFC 5321 section 4.5.3.1.7). A smaller number
/// probably lacks its unit.
pub(super) fn message_size(size: &Option<Size>) -> CheckResult {
    require(size.is_none_or(|Size(bytes)| bytes >= 64 << 10), "the size limit is at least 64KiB")
}

/// Returns a check that applies the limits of the setting `key` to the option that overrides it.
pub(super) fn like<T, V: OptionValue>(key: Key<T>) -> impl Fn(&V) -> CheckResult {
    move |value| value.text().map_or(Ok(()), |text| key.setting.check(&text))
}
