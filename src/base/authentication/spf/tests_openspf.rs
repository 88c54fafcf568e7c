//! The test suite of OpenSPF for RFC 7208.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::rdata::{CNAME, MX, PTR, TXT};
use hickory_proto::rr::{RData, Record};
use serde::Deserialize;
use serde_json::Value;
use test_servers::dns::{Protocol, Zone, serve_by};

use super::{SpfQuery, check};
use crate::config::Limits;
use crate::resolver::{Dns, name};

const SUITE: &str = include_str!("../../../../tests/data/spf/rfc7208-tests.json");

#[derive(Deserialize)]
struct Scenario {
    tests: BTreeMap<String, Case>,
    zonedata: HashMap<String, Vec<Value>>,
}

#[derive(Deserialize)]
struct Case {
    helo: String,
    host: IpAddr,
    mailfrom: String,
    /// One result, or a list of those that are right.
    result: Value,
}

fn data(kind: &str, value: &Value) -> RData {
    let name = |value: &Value| name::parse(value.as_str().unwrap()).unwrap();
    match kind {
        "A" | "AAAA" => value.as_str().unwrap().parse::<IpAddr>().unwrap().into(),
        "MX" => RData::MX(MX::new(value[0].as_str().unwrap().parse().unwrap(), name(&value[1]))),
        "PTR" => RData::PTR(PTR(name(value))),
        "CNAME" => RData::CNAME(CNAME(name(value))),
        _ => {
            let strings = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
            let text = strings.iter().flat_map(|string| string.as_str().unwrap().chars());
            let bytes: Vec<u8> = text.map(|c| u8::try_from(c).unwrap()).collect();
            RData::TXT(TXT::try_new(bytes.chunks(255).chain([&b""[..]])).unwrap())
        }
    }
}

/// The records by type and name. Those of type SPF count as TXT, unless the name has TXT entries.
/// `TIMEOUT` applies to the types without records. It is SERVFAIL here, so that no test waits.
fn zones(zonedata: &HashMap<String, Vec<Value>>) -> HashMap<String, Zone> {
    let mut zones = HashMap::new();
    for (owner, entries) in zonedata {
        let Ok(owner) = name::parse(owner).map(|owner| name::to_text(&owner)) else { continue };
        let has_txt = entries.iter().any(|entry| entry.get("TXT").is_some());
        for entry in entries {
            let Some((kind, value)) = entry.as_object().and_then(|one| one.iter().next()) else {
                zones.insert(format!("OTHER {owner}"), Zone::ServFail);
                continue;
            };
            let kind = if kind == "SPF" && !has_txt { "TXT" } else { kind };
            let zone = zones.entry(format!("{kind} {owner}"));
            if value == "TIMEOUT" {
                zone.insert_entry(Zone::ServFail);
            } else if value != "NONE"
                && let Zone::Has(records) = zone.or_insert(Zone::Has(Vec::new()))
            {
                records.push(data(kind, value));
            }
        }
    }
    zones
}

fn respond(zones: &HashMap<String, Zone>, query: Message, _: Protocol) -> Option<Vec<u8>> {
    let (owner, kind) = (query.queries[0].name().clone(), query.queries[0].query_type());
    let mut response = query.into_response();
    response.metadata.recursion_available = true;
    let of = |kind: &str| zones.get(&format!("{kind} {}", name::to_text(&owner)));
    match of(&kind.to_string()).or(of("CNAME")).or(of("OTHER")) {
        Some(Zone::Has(all)) => {
            response.add_answers(
                all.iter().map(|one| Record::from_rdata(owner.clone(), 60, one.clone())),
            );
        }
        Some(Zone::ServFail | Zone::Silent) => {
            response.metadata.response_code = ResponseCode::ServFail
        }
        None => {}
    }
    response.to_vec().ok()
}

#[tokio::test]
async fn all_cases_of_the_openspf_suite_pass() {
    let (limits, mut count, mut wrong) = (Limits::default(), 0, Vec::new());
    for scenario in serde_json::from_str::<Vec<Scenario>>(SUITE).unwrap() {
        let dns = Dns::new(&[serve_by(zones(&scenario.zonedata), respond).await.0], &limits);
        for (title, Case { helo, host, mailfrom, result }) in &scenario.tests {
            // Sections 2.4 and 4.3.
            let (local_part, domain) = mailfrom.rsplit_once('@').unwrap_or(("", helo));
            let local_part = if local_part.is_empty() { "postmaster" } else { local_part };
            let subject = SpfQuery { ip: *host, helo, local_part, domain };
            let found = check(&dns, subject, limits.authentication_lookups_max).await.as_str();
            let right = result.as_array().map_or(std::slice::from_ref(result), Vec::as_slice);
            if !right.iter().any(|right| right == found) {
                wrong.push(format!("{title}: {found} instead of {result}"));
            }
            count += 1;
        }
    }
    assert!(count >= 200 && wrong.is_empty(), "of {count} cases: {wrong:#?}");
}
