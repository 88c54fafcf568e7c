//! Checks the MX records of one domain on demand, within a time limit.

use std::time::Duration;

use mxfleet_base::resolver::{Dns, LookupError};
use mxfleet_base::system::clock::wall_time;
use mxfleet_delivery::route::Router;
use mxfleet_state::domains::Domain;
use mxfleet_state::names::MxStatus;
use mxfleet_state::{Route, State};
use mxfleet_util::UnixTime;

use super::{Advice, Adviser, MxRecord, default_records, look_up};

/// The result of checking a domain's MX records, as all pages and the MX test show it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MxCheck {
    /// The name that was looked up.
    pub domain: String,
    /// Whether the fleet is the backup MX of the domain.
    pub is_backup: bool,
    /// When the MX records were looked up.
    pub at: UnixTime,
    pub advice: Advice,
    /// The MX records to advise if the domain's current records are unknown.
    pub fallback: Vec<MxRecord>,
    /// What the MX records mean for mail. `None` if a fleet without MX names does not find itself
    /// in them: mail may reach it through a gateway or a load balancer.
    pub status: Option<MxStatus>,
}

impl MxCheck {
    /// The DNS timeout for a page that shows the MX records among other things.
    pub const SHORT_TIMEOUT: Duration = Duration::from_secs(2);
    /// The DNS timeout when a user has explicitly asked for the MX check. It leaves time to try a
    /// second name server.
    pub const LONG_TIMEOUT: Duration = Duration::from_secs(10);

    /// Checks the MX records of `name`, which is the domain of `row` or, for a wildcard, one of its
    /// subdomains.
    pub async fn look_up(
        (dns, router): (&Dns, &Router),
        state: &State,
        row: &Domain,
        name: &str,
        wait_max: Duration,
    ) -> Self {
        let lookup = tokio::time::timeout(wait_max, look_up(dns, router, state, name)).await;
        let lookup = lookup.unwrap_or_else(|elapsed| {
            let (name, why) = (name.to_owned(), elapsed.to_string());
            Err(LookupError { name, why, is_silence: true, is_slow_name: true })
        });
        let (adviser, at, is_backup) =
            (Adviser::for_customers(state), wall_time(), row.route == Route::Mx);
        let advice = adviser.advise_at(row, &lookup, at);
        let is_certain = match advice.status {
            MxStatus::Dead => !advice.now.is_empty(),
            MxStatus::Elsewhere => false,
            MxStatus::Wrong | MxStatus::Unknown | MxStatus::Correct => true,
        };
        let status = (is_certain || state.names().has_any()).then_some(advice.status);
        let fallback = default_records(&adviser.names_of(&row.customer), is_backup);
        Self { domain: name.to_owned(), is_backup, at, advice, fallback, status }
    }

    /// Returns one sentence on what the MX records mean for the domain's mail.
    pub fn summary(&self) -> &'static str {
        match self.status {
            Some(MxStatus::Dead) => "No MX record leads to a server, so senders return all mail.",
            Some(MxStatus::Wrong) => "Its MX records lead to us, but need a change.",
            Some(MxStatus::Elsewhere) => "Its MX records lead to other servers, not to us.",
            Some(MxStatus::Unknown) => "Its MX records are not known: they could not be checked.",
            Some(MxStatus::Correct) => "Its MX records are correct.",
            None => "No MX record leads directly to one of our servers.",
        }
    }
}
