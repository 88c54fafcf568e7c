//! Loads the statistics of a customer's mail, and renders the totals in terms that customers use.

use maud::Markup;
use mxfleet_admin::call::Call;
use mxfleet_admin::queue::Scope;
use mxfleet_admin::stats::{FleetStats, Period, Reason, StatsCall};

use super::visit::CustomerRequest;
use crate::components::queued::Queues;
use crate::components::tiles;
use crate::shared::{ErrorPage, Visit as _};

/// Fetches the customer's statistics and queued mail from all hosts. With `domain`, the statistics
/// cover only that domain.
pub(super) async fn load(
    visit: &CustomerRequest,
    period: Period,
    domain: Option<String>,
) -> Result<(FleetStats, Queues), ErrorPage> {
    let stats = visit.try_call(Call::Stats(StatsCall { period, domain, ..StatsCall::default() }));
    let both = tokio::try_join!(stats, Queues::load(&visit.caller, Scope::default()));
    both.map_err(|error| visit.failed_read(&error))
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
