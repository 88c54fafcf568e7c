//! Tests a new filter when an operator names it, so that a wrong address is noticed at once and not
//! by the first message.

use std::time::Duration;

use futures_util::future::join_all;
use mxfleet_cluster::settings::filter::{DNS_LISTS, MILTERS, RSPAMD};
use mxfleet_cluster::settings::{DnsList, Value as _};

use super::breaker::answer;
use super::{Filters, milter};

/// How long the operator waits for a filter. A failure is only a warning.
const TEST_WAIT: Duration = Duration::from_secs(1);

impl Filters {
    /// Why filters in the new value of a setting do not work on this host.
    pub async fn problem(&self, setting: &str, value: &str) -> Option<String> {
        let describe =
            |filter: &str, why: &str| format!("{filter} does not work on this host: {why}");
        let problems: Vec<String> = if setting == DNS_LISTS.setting.name {
            let problems = self.dns_lists.problems(&<Vec<DnsList>>::read(value)?).await;
            problems.iter().map(|(list, why)| describe(list, why)).collect()
        } else {
            let filters = value.split(',').map(str::trim).filter(|filter| !filter.is_empty());
            let problems =
                join_all(filters.map(async |filter| {
                    Some(describe(filter, &self.test(setting, filter).await?))
                }));
            problems.await.into_iter().flatten().collect()
        };
        (!problems.is_empty()).then(|| problems.join("; "))
    }

    async fn test(&self, setting: &str, filter: &str) -> Option<String> {
        match setting {
            name if name == RSPAMD.setting.name => {
                answer(TEST_WAIT, self.rspamd.test(filter)).await.err().map(|why| why.to_string())
            }
            name if name == MILTERS.setting.name => {
                answer(TEST_WAIT, milter::test(filter)).await.err().map(|why| why.to_string())
            }
            _ => None,
        }
    }
}
