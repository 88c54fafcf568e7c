//! Builds dynamic DNS updates (RFC 2136). An update is atomic, and applies only if the record sets
//! are still as they were read.

use hickory_proto::op::{Message, MessageType, OpCode, Query};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};

use super::exchange::{ExchangeError, message_id, parse_name};
use super::sets::{Data, RecordSet, RecordSets, SetName};

/// Builds the update that replaces the `found` records of `sets` with the `desired` records.
pub(super) fn compose(
    zone: &str,
    sets: &[SetName],
    found: &RecordSets,
    desired: &RecordSets,
) -> Result<Message, ExchangeError> {
    let none = RecordSet::default();
    let mut message = Message::new(message_id(), MessageType::Query, OpCode::Update);
    let mut query = Query::query(parse_name(zone)?, RecordType::SOA);
    query.set_query_class(DNSClass::IN);
    message.add_query(query);
    for set in sets {
        let owner = parse_name(&set.name)?;
        let old = found.get(set).unwrap_or(&none);
        let new = desired.get(set).unwrap_or(&none);
        for record in prerequisite(&owner, set.kind, old) {
            // A CNAME record is returned for every queried type, but is added as a prerequisite
            // only once.
            if record.record_type() != RecordType::CNAME || !message.answers.contains(&record) {
                message.add_answer(record);
            }
        }
        message.add_authorities(replacement(&owner, set.kind, old, new));
    }
    Ok(message)
}

/// Builds the update that adds a new name, on the condition that the name has no foreign address or
/// CNAME record.
pub(super) fn compose_new(
    zone: &str,
    sets: &[SetName],
    found: &RecordSets,
    desired: &RecordSets,
) -> Result<Message, ExchangeError> {
    let is_below = |set: &SetName| set.name != set.mx_name();
    let found = found.iter().filter(|(set, _)| is_below(set));
    let found = found.map(|(set, is)| (set.clone(), is.clone())).collect();
    let mut message = compose(zone, sets, &found, desired)?;
    if let Some(set) = sets.first() {
        message.add_answer(empty(&parse_name(set.mx_name())?, RecordType::CNAME, DNSClass::NONE));
    }
    Ok(message)
}

/// Returns the prerequisite that the record set has the value `old` (RFC 2136 section 2.4.2) or, if
/// `old` is empty, does not exist (section 2.4.3).
fn prerequisite(owner: &Name, kind: RecordType, old: &RecordSet) -> Vec<Record> {
    let data: Vec<RData> = old.data.iter().filter_map(Data::to_rdata).collect();
    if data.is_empty() {
        return vec![empty(owner, kind, DNSClass::NONE)];
    }
    data.into_iter().map(|data| Record::from_rdata(owner.clone(), 0, data)).collect()
}

/// Returns the update records that delete a set (RFC 2136 section 2.5.2) and add `new` (section
/// 2.5.1). A CNAME record is deleted first, because nothing can be added beside it (section
/// 3.4.2.2).
fn replacement(owner: &Name, kind: RecordType, old: &RecordSet, new: &RecordSet) -> Vec<Record> {
    let alias = old.data.iter().any(|data| matches!(data, Data::Alias(_)));
    let alias = alias.then(|| empty(owner, RecordType::CNAME, DNSClass::ANY));
    let data = new.data.iter().filter_map(Data::to_rdata);
    let added = data.map(|data| Record::from_rdata(owner.clone(), new.ttl_s, data));
    alias.into_iter().chain([empty(owner, kind, DNSClass::ANY)]).chain(added).collect()
}

fn empty(owner: &Name, kind: RecordType, class: DNSClass) -> Record {
    let mut record = Record::update0(owner.clone(), 0, kind);
    record.dns_class = class;
    record
}
