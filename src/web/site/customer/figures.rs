//! Loads the statistics of a customer's mail, and renders the totals in terms that customers use.

use maud::Markup;
use mxfleet_admin::stats::{self, FleetStats, Period, Reason, StatsCall};

use super::super::SiteState;
use super::Login;
use super::queued::Queues;
use crate::components::tiles;

/// Fetches the customer's statistics and queued mail from all hosts. With `domain`, the statistics
/// cover only that domain.
pub(super) async fn load(
    shared: &SiteState,
    login: &Login,
    period: Period,
    domain: Option<&str>,
) -> (FleetStats, Queues) {
    let (customer, domain) = (Some(login.customer.id.clone()), domain.map(str::to_owned));
    let call = StatsCall { period, customer, domain, host: None };
    tokio::join!(stats::gather(&shared.stats, &call), Queues::load(shared, login))
}

/// Renders tiles with the totals of `period`, and with the number of messages that are queued now.
pub(super) fn totals(stats: &FleetStats, period: Period, queued: u64) -> Markup {
    let (total, period) = (stats.total(), period.label());
    // Temporary rejections do not count as junk, because their senders try again.
    let junk = total.rejected_total() - total.rejected.get(&Reason::Temporary).unwrap_or(&0);
    tiles(&[
        (&format!("Accepted in {period}"), total.accepted),
        (&format!("Delivered in {period}"), total.delivered),
        (&format!("Not delivered in {period}"), total.failed + total.removed),
        (&format!("Junk kept away in {period}"), junk),
        ("Queued now", queued),
    ])
}
