//! The MX records that a customer's domain should have. Pages and notifications show this advice.
//!
//! **Invariant:** records are correct only if they are the advised set. A record that leads to us
//! stays as it is, whichever of our names it has. No name is advised before DNS was observed to
//! have it.
//!
//! If the fleet is the only MX, it needs as many records as a customer has names, and no other
//! server before or beside them.
//! A domain without a record that leads to the fleet gets the customer's MX names. If the fleet is
//! its backup MX, it delivers only to hosts that are preferred to itself (RFC 5321 section 5.1). So
//! the customer's own records must stay, and ours follow them.

mod adviser;
mod check;
mod lookup;

use mxfleet_state::names::MxStatus;

pub use self::adviser::Adviser;
pub use self::check::MxCheck;
pub use self::lookup::{Exchanger, Lookup, look_up};
use super::records::preferences;

/// An MX record: preference and name.
pub type MxRecord = (u16, String);

/// The highest preference that a customer's own MX records are assumed to have if they are unknown.
/// Backup MX records get higher numbers. Common preferences are between 0 and 50.
const USUAL_PREFERENCE_MAX: u16 = 100;

/// The current MX records of a domain, and the records that it should have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Advice {
    /// The MX records that the domain has now.
    pub now: Vec<MxRecord>,
    /// The names in the current MX records that lead to servers outside the fleet.
    pub others: Vec<String>,
    /// The names in the current MX records that lead to no server.
    pub dead: Vec<String>,
    /// Whether one of the current MX records will stop working, or is given up to balance the load.
    pub has_leaving: bool,
    /// What the current MX records mean for the domain's mail.
    pub status: MxStatus,
    /// The MX records that the domain should have, or the reason why there is no advice.
    pub wanted: Result<Vec<MxRecord>, NoAdvice>,
}

/// The reason why no MX records can be advised for a domain. The messages are written for
/// customers.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NoAdvice {
    #[error(transparent)]
    NoOwnServer(#[from] NoOwnServer),
    /// The DNS lookup of the given name failed.
    #[error("The name servers of {0} do not answer, or report an error.")]
    Failed(String),
    /// A wildcard domain has no wildcard MX record, and its subdomains cannot be listed.
    #[error("There is no wildcard MX record, so each subdomain needs records of its own.")]
    NoWildcard,
    /// The customer has no MX name that serves mail.
    #[error(
        "No MX name is ready for this domain yet. Leave its records as they are, and contact support."
    )]
    NoNames,
    /// The MX records must not be changed yet, for the given reason.
    #[error("{0}")]
    Wait(String),
}

/// Where an MX record leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MxTarget {
    /// The record leads to the fleet, by an MX name or by another name.
    Fleet,
    /// The record has led to the fleet, but has stopped working or should be replaced soon.
    Leaving,
    /// The record leads to a server outside the fleet.
    Customer,
    /// The record leads to no server.
    Dead,
}

/// The error that the fleet, as a backup MX, has no better MX record to deliver to, whatever
/// preferences its own names get.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "We are the backup MX of this domain, but it has no MX record that we can deliver to. Add one \
     for your own mail server, with a lower preference number than all records that lead to us. \
     If we should be your only MX, please send us the address of your server."
)]
pub struct NoOwnServer;

/// Returns the MX records for our `names` to advise when the domain's current records are unknown.
pub fn default_records(names: &[String], is_backup: bool) -> Vec<MxRecord> {
    records_after(if is_backup { USUAL_PREFERENCE_MAX } else { 0 }, names).unwrap_or_default()
}

/// Returns all MX records that a domain should have, in order of preference. `names` replace the
/// records that are leaving or dead. Unless the fleet is the backup MX, it needs `count` records.
fn wanted_records(
    now: &[(MxRecord, MxTarget)],
    names: &[String],
    count: usize,
    is_backup: bool,
) -> Result<Vec<MxRecord>, NoOwnServer> {
    let is_new = now.iter().all(|(_, owner)| matches!(owner, MxTarget::Customer | MxTarget::Dead));
    let mut spare = names.iter().filter(|name| now.iter().all(|((_, there), _)| there != *name));
    let (mut records, mut ours) = (Vec::new(), Vec::new());
    for (record, owner) in now {
        match owner {
            MxTarget::Customer => records.push(record.clone()),
            MxTarget::Fleet => ours.push(record.clone()),
            MxTarget::Dead if is_new => {}
            MxTarget::Leaving | MxTarget::Dead => {
                ours.extend(spare.next().map(|name| (record.0, name.clone())));
            }
        }
    }
    let numbers = |records: &[MxRecord]| Vec::from_iter(records.iter().map(|record| record.0));
    if is_backup {
        let best = numbers(&records).into_iter().min().ok_or(NoOwnServer)?;
        let (ahead, right): (Vec<_>, Vec<_>) = ours.into_iter().partition(|ours| ours.0 <= best);
        records.extend(right);
        let last = numbers(&records).into_iter().max().unwrap_or(best);
        let ahead: Vec<String> = ahead.into_iter().map(|(_, name)| name).collect();
        let rest = if is_new { names } else { &ahead };
        ours =
            records_after(last, rest).or_else(|| records_after(best, rest)).ok_or(NoOwnServer)?;
    } else if is_new {
        return Ok(default_records(names, false));
    } else {
        let last = |ours: &[MxRecord]| numbers(ours).into_iter().max().unwrap_or(0);
        let missing = Vec::from_iter(spare.take(count.saturating_sub(ours.len())).cloned());
        ours.extend(records_after(last(&ours), &missing).unwrap_or_default());
        // Senders would pass us by. Behind us, a server gets mail only if we are down.
        records.retain(|other| other.0 > last(&ours));
    }
    records.extend(ours);
    records.sort();
    Ok(records)
}

/// Returns records for `names` with preference numbers above `last`, or `None` if the numbers would
/// overflow.
fn records_after(last: u16, names: &[String]) -> Option<Vec<MxRecord>> {
    let record = |(step, name): MxRecord| Some((last.checked_add(step)?, name));
    preferences().zip(names.iter().cloned()).map(record).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The advice for records such as `10 mail, 20 mx-a`. The customer's names are mx-a and mx-b.
    fn advice(now: &str, is_backup: bool) -> Option<String> {
        let record = |text: &str| {
            let (preference, name) = text.split_once(' ').unwrap();
            let owner = match name {
                "" | "typo" => MxTarget::Dead,
                _ if name.starts_with("old") => MxTarget::Leaving,
                _ if name.starts_with("mx-") => MxTarget::Fleet,
                _ => MxTarget::Customer,
            };
            ((preference.parse().unwrap(), name.to_owned()), owner)
        };
        let now: Vec<_> = now.split_terminator(", ").map(record).collect();
        let records =
            wanted_records(&now, &["mx-a", "mx-b"].map(str::to_owned), 2, is_backup).ok()?;
        let lines = records.iter().map(|(preference, name)| format!("{preference} {name}"));
        Some(lines.collect::<Vec<_>>().join(", "))
    }

    fn assert_advice(is_backup: bool, cases: &[(&str, &str)]) {
        for (now, expected) in cases {
            assert_eq!(advice(now, is_backup).as_deref(), Some(*expected), "{now}");
            assert_eq!(advice(expected, is_backup).as_deref(), Some(*expected), "it is enough");
        }
    }

    #[test]
    fn an_only_mx_has_enough_working_records_and_no_server_before_them() {
        let cases = [
            ("", "10 mx-a, 20 mx-b"),
            ("0 ", "10 mx-a, 20 mx-b"),
            ("5 mail", "10 mx-a, 20 mx-b"),
            ("7 mx-other", "7 mx-other, 17 mx-a"),
            ("10 typo, 20 mx-b", "10 mx-a, 20 mx-b"),
            ("5 typo, 10 mx-a, 20 mx-b", "10 mx-a, 20 mx-b"),
            ("5 mail, 10 mx-a, 20 mx-b", "10 mx-a, 20 mx-b"),
            ("10 mail, 10 mx-a, 20 mx-b", "10 mx-a, 20 mx-b"),
            ("10 mx-b, 20 mail", "10 mx-b, 20 mx-a"),
            ("1 mx-b, 1 mx-other, 90 mail", "1 mx-b, 1 mx-other, 90 mail"),
            ("5 old, 8 mx-a", "5 mx-b, 8 mx-a"),
            ("1 old1, 2 old2, 3 old3", "1 mx-a, 2 mx-b"),
        ];
        assert_advice(false, &cases);
    }

    #[test]
    fn own_records_stay_and_those_of_a_backup_mx_follow_them() {
        let cases = [
            ("10 mail", "10 mail, 20 mx-a, 30 mx-b"),
            ("10 mail, 50 spare", "10 mail, 50 spare, 60 mx-a, 70 mx-b"),
            ("5 mail, 7 mx-other, 9 spare", "5 mail, 7 mx-other, 9 spare"),
            ("5 mail, 10 typo, 20 mx-b", "5 mail, 10 mx-a, 20 mx-b"),
            ("5 mail, 10 typo", "5 mail, 15 mx-a, 25 mx-b"),
            ("5 mail, 10 old, 20 mx-b", "5 mail, 10 mx-a, 20 mx-b"),
            ("10 mx-a, 20 mx-b, 20 mail", "20 mail, 30 mx-a, 40 mx-b"),
            ("10 mail, 65535 spare", "10 mail, 20 mx-a, 30 mx-b, 65535 spare"),
        ];
        assert_advice(true, &cases);
    }

    #[test]
    fn no_records_are_advised_without_a_server_to_deliver_to() {
        for now in ["", "0 ", "10 mx-a", "5 old, 10 mx-a", "65535 mail"] {
            assert_eq!(advice(now, true), None, "{now}");
        }
    }
}
