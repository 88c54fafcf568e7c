//! The MX records that a customer's domain should have. Pure.
//!
//! If the fleet is a domain's only MX, they are the customer's MX names. If it is the backup MX, it
//! delivers only to hosts that are preferred to itself (RFC 5321 section 5.1). So the customer's
//! own records must stay, and ours follow them.

use super::records::preferences;

/// An MX record: preference and name.
pub type MxRecord = (u16, String);

/// The records of a backup MX follow this preference if the customer's own are unknown. Common ones
/// are between 0 and 50.
const USUAL_PREFERENCE_MAX: u16 = 100;

/// Where an MX record leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Owner {
    /// To the fleet, by a name that it has or had.
    Fleet,
    /// To the fleet, by another name.
    Alias,
    /// To another server.
    Customer,
}

/// A backup MX has nowhere to deliver to, wherever its names are put.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "We are the backup MX of this domain, but it has no MX record that we can deliver to. Add one \
     for your own mail server, with a lower preference number than all records that lead to us. \
     If we should be your only MX, please send us the address of your server."
)]
pub struct NoOwnServer;

/// The records of a domain whose only MX is the fleet.
pub fn as_only_mx(names: &[String]) -> Vec<MxRecord> {
    preferences().zip(names.iter().cloned()).collect()
}

/// Our records of a domain whose backup MX is the fleet, if its own records are unknown.
pub fn behind_unknown(names: &[String]) -> Vec<MxRecord> {
    behind(USUAL_PREFERENCE_MAX, names).unwrap_or_default()
}

/// All records of a domain whose backup MX is the fleet, in order. Those that it has `now` stay as
/// they are, except names of the fleet that are not in `names` or that are in the way.
pub fn as_backup_mx(
    now: &[(MxRecord, Owner)],
    names: &[String],
) -> Result<Vec<MxRecord>, NoOwnServer> {
    // The null MX (RFC 7505) is no server, and must be the only record.
    let of = |wanted: Owner| {
        let found =
            now.iter().filter(move |((_, name), owner)| *owner == wanted && !name.is_empty());
        found.map(|(record, _)| record)
    };
    let best = of(Owner::Customer).map(|(preference, _)| *preference).min().ok_or(NoOwnServer)?;
    if of(Owner::Alias).any(|(preference, _)| *preference <= best) {
        return Err(NoOwnServer);
    }
    let right =
        of(Owner::Fleet).filter(|(preference, name)| *preference > best && names.contains(name));
    let mut records: Vec<MxRecord> =
        of(Owner::Customer).chain(of(Owner::Alias)).chain(right).cloned().collect();
    let is_missing = |name: &&String| !records.iter().any(|(_, there)| there == *name);
    let missing: Vec<String> = names.iter().filter(is_missing).cloned().collect();
    let last = records.iter().map(|(preference, _)| *preference).max().unwrap_or(best);
    records.extend(behind(last, &missing).or_else(|| behind(best, &missing)).ok_or(NoOwnServer)?);
    records.sort();
    Ok(records)
}

/// Records with higher preference numbers than `last`; `None` if there are not enough of those.
fn behind(last: u16, names: &[String]) -> Option<Vec<MxRecord>> {
    let record = |(step, name): MxRecord| Some((last.checked_add(step)?, name));
    as_only_mx(names).into_iter().map(record).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The advice for records such as `10 mail, 20 mx-a`. The customer's names are mx-a and mx-b.
    fn advice(now: &str) -> Option<String> {
        let record = |text: &str| {
            let (preference, name) = text.split_once(' ').unwrap();
            let owner = match name {
                "alias" => Owner::Alias,
                _ if name.starts_with("mx-") => Owner::Fleet,
                _ => Owner::Customer,
            };
            ((preference.parse().unwrap(), name.to_owned()), owner)
        };
        let now: Vec<_> = now.split_terminator(", ").map(record).collect();
        let records = as_backup_mx(&now, &["mx-a", "mx-b"].map(str::to_owned)).ok()?;
        let lines = records.iter().map(|(preference, name)| format!("{preference} {name}"));
        Some(lines.collect::<Vec<_>>().join(", "))
    }

    #[test]
    fn own_records_stay_and_ours_follow_them() {
        for (now, expected) in [
            ("10 mail", "10 mail, 20 mx-a, 30 mx-b"),
            ("10 mail, 50 spare", "10 mail, 50 spare, 60 mx-a, 70 mx-b"),
            ("5 mail, 7 mx-b, 8 mx-a, 9 spare", "5 mail, 7 mx-b, 8 mx-a, 9 spare"),
            ("5 mail, 10 mx-old, 20 mx-b", "5 mail, 20 mx-b, 30 mx-a"),
            ("10 mx-a, 20 mx-b, 20 mail", "20 mail, 30 mx-a, 40 mx-b"),
            ("10 mail, 20 alias", "10 mail, 20 alias, 30 mx-a, 40 mx-b"),
            ("10 mail, 65535 spare", "10 mail, 20 mx-a, 30 mx-b, 65535 spare"),
        ] {
            assert_eq!(advice(now).as_deref(), Some(expected), "{now}");
            assert_eq!(advice(expected).as_deref(), Some(expected), "following it is enough");
        }
    }

    #[test]
    fn no_records_are_advised_without_a_server_to_deliver_to() {
        for now in ["", "0 ", "10 mx-a", "5 alias, 10 mx-a", "5 alias, 5 mail", "65535 mail"] {
            assert_eq!(advice(now), None, "{now}");
        }
    }
}
