//! The variables of templates. Operators rely on their names, so none is ever renamed or removed.

use mxfleet_base::system::clock::timestamp;
use mxfleet_cluster::{State, UnixTime};
use serde::{Serialize, Serializer};

/// A template sees `2010-05-31T00:00:00Z`, and formats it with `date`.
#[derive(Debug, Clone, Copy)]
pub struct Time(pub UnixTime);

impl Serialize for Time {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&timestamp(self.0).strftime("%Y-%m-%dT%H:%M:%SZ"))
    }
}

/// All variables of a notification.
#[derive(Debug, Clone, Serialize)]
pub struct Variables {
    /// The customer's name.
    pub customer: String,
    pub customer_id: String,
    /// The setting `site.title`.
    pub service: String,
    /// The setting `site.url`, or empty.
    pub site_url: String,
    /// Whether people read replies to the notification.
    pub replies_are_read: bool,
    #[serde(flatten)]
    pub facts: KindVariables,
}

/// The variables that depend on the kind of the notification.
#[derive(Debug, Clone, Serialize)]
#[serde(untagged)]
pub enum KindVariables {
    Addresses {
        /// From when on mail may come from the new addresses.
        starts: Time,
        new_addresses: Vec<String>,
        /// All addresses that we deliver from, with the new ones.
        addresses: Vec<HostAddress>,
    },
    Migration(Migration),
    Incident(Incidents),
    IncidentEnded {
        /// Domains whose server works again.
        domains: Vec<String>,
        /// The number of those that are not listed.
        more_domains: usize,
    },
    LoginLink {
        /// The URL, which is a secret.
        link: String,
        /// When it expires.
        ends: Time,
    },
}

/// What a migration means for a customer.
#[derive(Debug, Clone, Serialize)]
pub struct Migration {
    /// When the old names are removed.
    pub ends: Time,
    /// The operator's text, or empty.
    pub reason: String,
    /// The names that the migration removes.
    pub old_names: Vec<String>,
    /// The names that it adds.
    pub new_names: Vec<String>,
    /// The customer's names from now on.
    pub names: Vec<String>,
    /// Domains that must change, with all records that they should have.
    pub domains: Vec<DomainRecords>,
    /// Domains that may have to change, with our records only.
    pub unchecked_domains: Vec<DomainRecords>,
    /// The number of domains that are in neither list because these are full.
    pub more_domains: usize,
    /// Domains whose MTA-STS policy does not allow the new names.
    pub mta_sts_domains: Vec<String>,
}

/// MX records of a domain.
#[derive(Debug, Clone, Serialize)]
pub struct DomainRecords {
    pub name: String,
    /// Whether the fleet is its backup MX.
    pub is_backup: bool,
    pub records: Vec<Record>,
}

/// An MX record.
#[derive(Debug, Clone, Serialize)]
pub struct Record {
    pub preference: u16,
    /// Without the final dot.
    pub name: String,
}

/// The incidents of a customer's servers.
#[derive(Debug, Clone, Serialize)]
pub struct Incidents {
    pub incidents: Vec<Incident>,
    /// The number of those that are not listed.
    pub more_domains: usize,
    /// Each kind of problem once, such as `down`.
    pub problems: Vec<&'static str>,
    /// Whether some of our hosts can deliver.
    pub is_partial: bool,
    /// The addresses that we deliver from.
    pub addresses: Vec<HostAddress>,
    /// How long mail waits, in English.
    pub lifetime: String,
    /// The same in whole hours.
    pub lifetime_hours: u64,
    /// When the first messages expire.
    pub expires: Time,
}

/// The incident of one domain.
#[derive(Debug, Clone, Serialize)]
pub struct Incident {
    pub domain: String,
    /// Its kind, such as `down`.
    pub problem: &'static str,
    pub since: Time,
    /// The server's reply, or why it cannot be reached.
    pub details: String,
}

/// An address that a host delivers from.
#[derive(Debug, Clone, Serialize)]
pub struct HostAddress {
    pub address: String,
    pub host: String,
}

impl HostAddress {
    /// All addresses that the fleet delivers from.
    pub fn all(state: &State) -> Vec<Self> {
        let all = state.hosts().delivering().flat_map(|(host, addresses)| {
            let addresses = addresses.into_iter().map(|address| address.to_string());
            addresses.map(|address| Self { address, host: host.name.clone() })
        });
        all.collect()
    }
}
