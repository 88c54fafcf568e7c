//! Computes the desired DNS records of MX names. This module does no I/O.

use std::fmt::Write as _;
use std::net::IpAddr;

use data_encoding::HEXLOWER;
use mxfleet_state::{State, settings};
use mxfleet_util::UnixTime;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum RecordData {
    /// An A or AAAA record holds an address of the host that the MX name points to.
    Address(IpAddr),
    /// A `TLSA 3 1 1` record holds the SHA-256 hash of a public key of the MX name (RFC 7671
    /// section 5.1).
    Key([u8; 32]),
    /// A TXT record holds this single string, which has no quotes or backslashes.
    Text(String),
}

/// One DNS record that the fleet wants published.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ZoneRecord {
    /// The owner name of the record: an MX name, the name of its TLSA records, or the name of the
    /// MTA-STS record.
    pub name: String,
    /// The record's time to live, in seconds.
    pub ttl_s: u32,
    pub data: RecordData,
}

/// The difference between the preferences of consecutive MX records.
const PREFERENCE_STEP: u16 = 10;

const TLSA_PREFIX: &str = "_25._tcp.";

/// Returns the MX preference numbers for a customer's names: 10, 20, 30 and so on.
pub fn preferences() -> impl Iterator<Item = u16> {
    (1..=u16::MAX).map(|place| place.saturating_mul(PREFERENCE_STEP))
}

/// Returns the DNS name that holds the TLSA records of an MX name (RFC 7672 section 2.2.3).
pub(crate) fn tlsa_owner(name: &str) -> String {
    format!("{TLSA_PREFIX}{name}")
}

/// Returns the MX name that the records at the DNS name `owner` belong to.
pub(crate) fn mx_name_of(owner: &str) -> &str {
    owner.strip_prefix(TLSA_PREFIX).unwrap_or(owner)
}

/// Returns the desired records of all MX names at `now` and the MTA-STS TXT record, sorted.
pub fn desired_records(state: &State, now: UnixTime) -> Vec<ZoneRecord> {
    let ttl = state.names().ttl();
    let with_keys = state.settings().get(settings::mx::TLSA) == settings::TlsaMode::Publish;
    let mut records = Vec::new();
    for row in state.names().iter() {
        let Some((host, ttl_s)) = row.desired_record(now, ttl) else { continue };
        if state.names().is_unmanaged(row, now) {
            continue;
        }
        let addresses =
            state.hosts().get(host).map(|host| host.addresses.as_slice()).unwrap_or_default();
        let record = |address: &IpAddr| {
            let data = RecordData::Address(*address);
            ZoneRecord { name: row.name.clone(), ttl_s, data }
        };
        records.extend(addresses.iter().map(record));
        if with_keys {
            let keys = state.certificates().tlsa_keys(&row.name, now).into_iter();
            records.extend(keys.map(|key_hash| ZoneRecord {
                name: tlsa_owner(&row.name),
                ttl_s,
                data: RecordData::Key(key_hash),
            }));
        }
    }
    if let Some((name, ttl_s, text)) = super::mta_sts::record(state) {
        records.push(ZoneRecord { name, ttl_s, data: RecordData::Text(text) });
    }
    records.sort_unstable();
    records.dedup();
    records
}

/// Formats `records` as a zone file, to be included in the service's zone.
pub fn zone_file(zone: &str, records: &[ZoneRecord]) -> String {
    let mut text = format!("$ORIGIN {zone}.\n");
    let label = |name: &str| match name.strip_suffix(zone).and_then(|l| l.strip_suffix('.')) {
        Some(label) => label.to_owned(),
        None => format!("{name}."),
    };
    let width = records.iter().map(|record| label(&record.name).len()).max().unwrap_or_default();
    for record in records {
        let data = match &record.data {
            RecordData::Address(address @ IpAddr::V4(_)) => format!("A {address}"),
            RecordData::Address(address @ IpAddr::V6(_)) => format!("AAAA {address}"),
            RecordData::Key(hash) => format!("TLSA 3 1 1 {}", HEXLOWER.encode(hash)),
            RecordData::Text(text) => format!("TXT \"{text}\""),
        };
        let (label, ttl_s) = (label(&record.name), record.ttl_s);
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{label:width$} {ttl_s} IN {data}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_zone_file_has_the_format_of_name_servers() {
        let record = |name: &str, address: &str| ZoneRecord {
            name: name.to_owned(),
            ttl_s: 60,
            data: RecordData::Address(address.parse().unwrap()),
        };
        let records =
            [record("mx-a.relay.test", "192.0.2.1"), record("mx-bb.relay.test", "2001:db8::1")];
        assert_eq!(
            zone_file("relay.test", &records),
            "$ORIGIN relay.test.\nmx-a  60 IN A 192.0.2.1\nmx-bb 60 IN AAAA 2001:db8::1\n"
        );
        let name = tlsa_owner("mx-a.relay.test");
        let key = ZoneRecord { name, ttl_s: 60, data: RecordData::Key([0xab; 32]) };
        assert_eq!(
            zone_file("relay.test", &[key]),
            format!("$ORIGIN relay.test.\n_25._tcp.mx-a 60 IN TLSA 3 1 1 {}\n", "ab".repeat(32))
        );
    }
}
