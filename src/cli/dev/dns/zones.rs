//! The records of the simulated DNS server, and its answers to queries and updates. This module
//! does no I/O.

use hickory_proto::op::{Message, OpCode, ResponseCode};
use hickory_proto::rr::{DNSClass, Name, Record, RecordType};
use hickory_proto::serialize::txt::{ParseError, Parser};

/// The DNS zone of the MX names. It is kept only in memory, because the fleet publishes the names
/// again at each start.
#[derive(Debug)]
pub(super) struct FleetZone {
    origin: Name,
    records: Vec<Record>,
}

/// Parses the records of a zone file (RFC 1035 section 5).
pub(super) fn parse(text: &str) -> Result<Vec<Record>, ParseError> {
    let (_, sets) = Parser::new(text, None, Some(Name::root())).parse()?;
    Ok(sets.values().flat_map(|set| set.records_without_rrsigs().cloned()).collect())
}

impl FleetZone {
    pub(super) fn new(origin: Name) -> Self {
        Self { origin, records: Vec::new() }
    }

    /// Returns the response to a query or an update, or `None` if the request has no question. A name
    /// exists if this zone or `customers` has a record of it.
    pub(super) fn respond(&mut self, request: &Message, customers: &[Record]) -> Option<Message> {
        let query = request.queries.first()?;
        let mut response = Message::response(request.id, request.op_code);
        response.add_query(query.clone());
        response.metadata.authoritative = true;
        response.metadata.recursion_available = true;
        if request.op_code == OpCode::Update {
            match self.origin.zone_of(query.name()) {
                true => request.authorities.iter().for_each(|change| self.update(change)),
                false => response.metadata.response_code = ResponseCode::NotAuth,
            }
            return Some(response);
        }
        let all = self.records.iter().chain(customers);
        let named: Vec<&Record> = all.filter(|record| record.name == *query.name()).collect();
        if named.is_empty() && *query.name() != self.origin {
            response.metadata.response_code = ResponseCode::NXDomain;
        }
        let is_asked = |record: &&Record| {
            [query.query_type(), RecordType::CNAME].contains(&record.record_type())
        };
        response.add_answers(named.into_iter().filter(is_asked).cloned());
        Some(response)
    }

    /// Applies one record of a dynamic update (RFC 2136 section 2.5). Prerequisites are not
    /// checked, because only the leader writes.
    fn update(&mut self, change: &Record) {
        let is_replaced = |record: &Record| {
            let is_in_set =
                record.name == change.name && record.record_type() == change.record_type();
            is_in_set && (change.dns_class == DNSClass::ANY || record.data == change.data)
        };
        self.records.retain(|record| !is_replaced(record));
        if change.dns_class == DNSClass::IN {
            self.records.push(change.clone());
        }
    }
}
