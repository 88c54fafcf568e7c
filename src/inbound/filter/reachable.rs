//! Tests a new filter when an operator names it, so that a wrong address is noticed at once and not
//! by the first message.

use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use mxfleet_state::settings;
use mxfleet_state::settings::{DnsList, FilterKind, Value as _};

use super::breaker::with_timeout;
use super::{Filters, milter};

/// The timeout for testing a filter that an operator configures. A failure only causes a warning.
const TEST_WAIT: Duration = Duration::from_secs(1);

impl Filters {
    /// Tests the filters in the new `value` of a setting. Returns why they do not work on this
    /// host, or `None` if they do.
    pub fn test_setting<'a>(
        &'a self,
        setting: &'a str,
        value: &'a str,
    ) -> BoxFuture<'a, Option<String>> {
        Box::pin(async move {
            let is_named =
                |kind: &&FilterKind| kind.servers_setting().is_some_and(|of| of.name == setting);
            let kind = *FilterKind::ALL.iter().find(is_named)?;
            let describe =
                |filter: &str, why: &str| format!("{filter} does not work on this host: {why}");
            let problems: Vec<String> = if kind == FilterKind::DnsList {
                let problems = self.dns_lists.problems(&<Vec<DnsList>>::read(value)?).await;
                problems.iter().map(|(list, why)| describe(list, why)).collect()
            } else {
                let filters = value.split(',').map(str::trim).filter(|filter| !filter.is_empty());
                let problems =
                    join_all(filters.map(async |filter| {
                        Some(describe(filter, &self.test(kind, filter).await?))
                    }));
                problems.await.into_iter().flatten().collect()
            };
            (!problems.is_empty()).then(|| problems.join("; "))
        })
    }

    /// Returns an explanation for each configured DNS list that does not work on this host.
    pub async fn failing_lists(&self) -> Vec<String> {
        let lists = self.view.state().settings().get(settings::filter::DNS_LISTS);
        let problems = self.dns_lists.problems(&lists).await;
        problems.iter().map(|(list, why)| format!("the DNS list {list} fails: {why}")).collect()
    }

    async fn test(&self, kind: FilterKind, filter: &str) -> Option<String> {
        match kind {
            FilterKind::Rspamd => with_timeout(TEST_WAIT, self.rspamd.test(filter))
                .await
                .err()
                .map(|why| why.to_string()),
            FilterKind::Milter => {
                with_timeout(TEST_WAIT, milter::test(filter)).await.err().map(|why| why.to_string())
            }
            FilterKind::DnsList
            | FilterKind::BlockedSender
            | FilterKind::FleetBlockedSender
            | FilterKind::FleetBlockedClient
            | FilterKind::SenderDomain
            | FilterKind::Dmarc
            | FilterKind::FilterRules => None,
        }
    }
}
