//! Looks up the MX records of a customer's domain, and finds those that it should have.

use mxfleet_cluster::{NameStatus, Route, State as Tables};

use crate::base::system::clock::wall_ms;
use crate::service::mx::advice::{self, MxRecord, NoOwnServer, Owner};
use crate::service::mx::mta_sts::ask_to_wait;
use crate::service::probe::Prober;

/// What the MX records of a domain depend on.
#[derive(Debug)]
pub(super) struct Needs {
    /// The MX names of its customer, in order.
    pub(super) names: Vec<String>,
    /// The fleet is its backup MX, not its only one.
    pub(super) is_backup: bool,
    /// Why its records must not be changed yet.
    pub(super) wait: Option<String>,
}

/// The MX records of a domain.
#[derive(Debug)]
pub(super) struct Records {
    pub(super) now: Vec<MxRecord>,
    pub(super) wanted: Result<Vec<MxRecord>, NoOwnServer>,
}

impl Needs {
    pub(super) fn of(tables: &Tables, domain: &str) -> Self {
        let row = tables.domains().get(domain);
        let names = row.map(|row| tables.names().of_customer(&row.customer));
        let is_in_use = |name: &&String| {
            tables.names().get(name).is_some_and(|row| row.status() != NameStatus::Removed)
        };
        let wait = row.and_then(|row| tables.mta_sts().wait_of_domain(row, wall_ms()));
        Self {
            names: names.unwrap_or_default().iter().filter(is_in_use).cloned().collect(),
            is_backup: row.is_some_and(|row| row.route == Route::Mx),
            wait: wait.map(|(wait, _)| ask_to_wait(wait)),
        }
    }

    /// Our records, as far as they can be known without those that the domain has.
    pub(super) fn without_lookup(&self) -> Vec<MxRecord> {
        match self.is_backup {
            true => advice::behind_unknown(&self.names),
            false => advice::as_only_mx(&self.names),
        }
    }

    /// An `Err` is the reason why the lookup failed.
    pub(super) async fn look_up(
        &self,
        prober: &Prober,
        tables: &Tables,
        domain: &str,
    ) -> Result<Records, String> {
        let now = prober.records(domain).await.map_err(|error| error.to_string())?;
        if !self.is_backup {
            return Ok(Records { now, wanted: Ok(self.without_lookup()) });
        }
        let router = prober.router();
        // Removed names count, too: they are not the customer's.
        let is_ours =
            |name: &str| tables.names().get(name).is_some() || router.is_name_of_fleet(name);
        let names = now.iter().map(|(_, name)| name.as_str());
        let others: Vec<&str> = names.filter(|name| !name.is_empty() && !is_ours(name)).collect();
        let aliases = router.leading_to_fleet(&others).await;
        let owner = |name: &String| match () {
            () if is_ours(name) => Owner::Fleet,
            () if aliases.contains(name) => Owner::Alias,
            () => Owner::Customer,
        };
        let owned: Vec<_> = now.iter().map(|record| (record.clone(), owner(&record.1))).collect();
        Ok(Records { wanted: advice::as_backup_mx(&owned, &self.names), now })
    }
}
