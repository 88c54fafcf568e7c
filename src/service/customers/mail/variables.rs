//! The variables of templates. Operators rely on their names, so none is ever renamed or removed.

use mxfleet_base::system::clock::timestamp;
use mxfleet_state::State;
use mxfleet_state::settings::ReportFrequency;
use mxfleet_util::UnixTime;
use serde::{Serialize, Serializer};

/// A time that a template sees as `2010-05-31T00:00:00Z`, and can format with the filter `date`.
#[derive(Debug, Clone, Copy)]
pub struct Time(pub UnixTime);

impl Serialize for Time {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&timestamp(self.0).strftime("%Y-%m-%dT%H:%M:%SZ"))
    }
}

/// All variables that the template of a notification can use.
#[derive(Debug, Clone, Serialize)]
pub struct Variables {
    /// The customer's name.
    pub customer: String,
    pub customer_id: String,
    /// The name of the relay service, from the setting `site.title`.
    pub service: String,
    /// The URL of the public site, from the setting `site.url`; empty if that is not set.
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
        /// The time from which mail may come from the new addresses.
        starts: Time,
        new_addresses: Vec<String>,
        /// All IP addresses that the fleet delivers from, including the new ones.
        addresses: Vec<HostAddress>,
    },
    Migration(Migration),
    Incident(Incidents),
    IncidentEnded {
        /// Domains whose server works again.
        domains: Vec<String>,
        /// The number of recovered domains that `domains` omits.
        more_domains: usize,
        /// Whether mail has been delivered. Otherwise the waiting mail has failed or been deleted.
        is_repaired: bool,
        /// The number of delayed messages that were delivered.
        delivered: u64,
        /// The number of messages that are still being delivered.
        pending: u64,
        /// The number of messages that have failed since the outage began, and are kept.
        kept: u64,
        /// Whether the numbers may be too low, because a host is down or has restarted.
        is_partial: bool,
    },
    LoginLink {
        /// The URL of the login link, which is a secret.
        link: String,
        /// When the login link expires.
        ends: Time,
    },
    Report(Box<Report>),
}

/// The template variables that describe a migration of MX names to one customer.
#[derive(Debug, Clone, Serialize)]
pub struct Migration {
    /// When the old MX names are removed.
    pub ends: Time,
    /// The operator's explanation of the migration; may be empty.
    pub reason: String,
    /// The MX names that the migration removes.
    pub old_names: Vec<String>,
    /// The MX names that the migration adds.
    pub new_names: Vec<String>,
    /// The MX names that the customer should use from now on.
    pub names: Vec<String>,
    /// The domains whose MX records must change, with all records that they should have.
    pub domains: Vec<DomainRecords>,
    /// The domains whose MX records may have to change, with only the records for the fleet.
    pub unchecked_domains: Vec<DomainRecords>,
    /// The number of domains omitted from `domains` and `unchecked_domains` to limit their length.
    pub more_domains: usize,
    /// Domains whose MTA-STS policy does not allow the new names.
    pub mta_sts_domains: Vec<String>,
}

/// The MX records that a customer should publish for one domain.
#[derive(Debug, Clone, Serialize)]
pub struct DomainRecords {
    pub name: String,
    /// Whether the fleet is the domain's backup MX.
    pub is_backup: bool,
    pub records: Vec<MxVariables>,
}

/// An MX record.
#[derive(Debug, Clone, Serialize)]
pub struct MxVariables {
    pub preference: u16,
    /// The hostname of the mail exchanger, without the final dot.
    pub name: String,
}

/// The template variables that describe the incidents of a customer's servers.
#[derive(Debug, Clone, Serialize)]
pub struct Incidents {
    pub incidents: Vec<Incident>,
    /// The number of affected domains that `incidents` omits.
    pub more_domains: usize,
    /// The distinct kinds of problems among the incidents, such as `down`.
    pub problems: Vec<&'static str>,
    /// Whether some of the fleet's hosts can still deliver.
    pub is_partial: bool,
    /// Whether the problems concern only some of the mail.
    pub is_some_mail: bool,
    /// Whether this is the reminder that the first waiting message will soon expire.
    pub is_reminder: bool,
    /// The IP addresses that the fleet delivers from.
    pub addresses: Vec<HostAddress>,
    /// How long mail stays queued before it expires, in English, such as "5 days".
    pub lifetime: String,
    /// How long mail stays queued before it expires, in whole hours.
    pub lifetime_hours: u64,
    /// When the first messages expire.
    pub expires: Time,
}

/// The incident of one domain.
#[derive(Debug, Clone, Serialize)]
pub struct Incident {
    pub domain: String,
    /// The servers of the domain's second route, if the problem is there.
    pub second_route: Option<String>,
    /// The kind of problem, such as `down`.
    pub problem: &'static str,
    pub since: Time,
    /// The server's reply, or why it cannot be reached.
    pub details: String,
}

/// The template variables of a regular report. Each link is empty if `site.url` is not set, and each
/// `more_` is the number of rows that a list leaves out.
#[derive(Debug, Clone, Serialize)]
pub struct Report {
    pub frequency: ReportFrequency,
    pub first_day: Time,
    pub last_day: Time,
    pub totals: Totals,
    /// Whether the counts or the mail of a host may be missing.
    pub is_partial: bool,
    pub problems: Vec<Problem>,
    pub more_problems: u64,
    pub quarantined: Vec<ReportedMail>,
    pub more_quarantined: u64,
    /// The number of recipients of possible malware, which is never listed.
    pub malware: u64,
    pub failed: Vec<ReportedMail>,
    pub more_failed: u64,
    pub blacklisted: Vec<Blacklisted>,
    pub more_blacklisted: u64,
    /// Until when the listed mail is kept at least.
    pub kept_until: Time,
    /// The URL of the customer page, which is a secret, and when it expires.
    pub link: String,
    pub ends: Time,
    /// The URL at which this contact can unsubscribe.
    pub unsubscribe: String,
}

/// The numbers of recipients in the period of a report.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub struct Totals {
    pub accepted: u64,
    pub delivered: u64,
    pub failed: u64,
    pub rejected: u64,
    pub quarantined: u64,
}

/// Something about a domain that its customer must fix.
#[derive(Debug, Clone, Serialize)]
pub struct Problem {
    pub domain: String,
    /// `mx_dead`, `mx_wrong`, `mx_elsewhere`, or the kind of an incident.
    pub problem: &'static str,
    /// The kind of the incident, in English.
    pub details: &'static str,
    pub link: String,
}

/// A kept message for one recipient.
#[derive(Debug, Clone, Serialize)]
pub struct ReportedMail {
    /// The author of quarantined mail, and the envelope sender of failed mail.
    pub sender: String,
    pub subject: String,
    pub recipient: String,
    pub at: Time,
    pub reason: String,
    pub score: Option<f64>,
    pub link: String,
}

#[derive(Debug, Clone, Serialize)]
pub struct Blacklisted {
    pub address: String,
    pub link: String,
}

/// An address that a host delivers from.
#[derive(Debug, Clone, Serialize)]
pub struct HostAddress {
    pub address: String,
    pub host: String,
}

impl HostAddress {
    /// Returns all IP addresses that the fleet delivers from, each with its host.
    pub fn all(state: &State) -> Vec<Self> {
        let all = state.hosts().with_delivery_addresses().flat_map(|(host, addresses)| {
            let addresses = addresses.into_iter().map(|address| address.to_string());
            addresses.map(|address| Self { address, host: host.name.clone() })
        });
        all.collect()
    }
}
