//! The TXT record with the ID of all policies (RFC 8461 section 3.1).

use futures_util::future::join_all;
use mxfleet_base::resolver::Dns;
use mxfleet_state::{State, settings};
use tokio::time::timeout;

use super::LOOKUP_TIMEOUT;

/// The prefix of the DNS name that holds a domain's MTA-STS TXT record.
pub(super) const OWNER_PREFIX: &str = "_mta-sts.";
const TEXT_PREFIX: &str = "v=STSv1; id=";

/// Returns the DNS name of the fleet's MTA-STS TXT record, which customers point their CNAME
/// records to.
pub(super) fn owner_name(state: &State) -> Option<String> {
    state.settings().get(settings::mx::ZONE).map(|zone| format!("{OWNER_PREFIX}{zone}"))
}

/// Returns the name, the TTL in seconds and the text of the MTA-STS TXT record, or `None` if the
/// fleet has never hosted a policy.
pub(in crate::mx) fn record(state: &State) -> Option<(String, u32, String)> {
    Some((owner_name(state)?, ttl_s(state), text(state)?))
}

/// Returns the MTA-STS TXT record as a line of a zone file.
pub(super) fn zone_line(state: &State) -> Option<String> {
    Some(format!("{}. IN TXT \"{}\"", owner_name(state)?, text(state)?))
}

fn text(state: &State) -> Option<String> {
    state.mta_sts().id().map(|id| format!("{TEXT_PREFIX}{id}"))
}

/// Returns the TTL of the TXT record in seconds. The TTL is short, because the record can change at
/// any time.
fn ttl_s(state: &State) -> u32 {
    let max_age_s = state.settings().get(settings::mta_sts::MAX_AGE).as_secs();
    state.names().ttl().low_s.min(u32::try_from(max_age_s).unwrap_or(u32::MAX))
}

/// The MTA-STS policy IDs that the name servers currently publish.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PublishedIds {
    /// The policy ID at each name server that answered; `None` for a server without the record.
    ids: Vec<Option<u64>>,
    /// Whether all name servers answered.
    is_complete: bool,
    /// The longest TTL of the record, in seconds. DNS providers may raise the TTL that we request.
    pub(super) ttl_s: u32,
}

impl PublishedIds {
    /// Reads the policy ID from the zone's name servers, or from the resolver if none are
    /// configured.
    pub(super) async fn read(dns: &Dns, state: &State) -> Self {
        let Some(owner) = owner_name(state) else {
            return Self { ids: vec![None], is_complete: true, ttl_s: 0 };
        };
        let mut servers = state.settings().get(settings::mx::DNS_SERVERS);
        if servers.is_empty() {
            servers.extend(state.settings().get(settings::mx::DNS_PRIMARY));
        }
        let mut asked: Vec<Dns> =
            servers.into_iter().map(|server| dns.with_server(server)).collect();
        if asked.is_empty() {
            asked.push(dns.clone());
        }
        let lookups =
            asked.iter().map(|dns| timeout(LOOKUP_TIMEOUT, dns.uncached_txt_records(&owner)));
        let (mut ids, mut ttl_s) = (Vec::new(), ttl_s(state));
        for (texts, ttl) in join_all(lookups).await.into_iter().flatten().flatten() {
            let id = parse_policy_id(&texts);
            if id.is_some() {
                ttl_s = ttl_s.max(u32::try_from(ttl.as_secs()).unwrap_or(u32::MAX));
            }
            ids.push(id);
        }
        Self { is_complete: ids.len() == asked.len(), ids, ttl_s }
    }

    /// Returns the oldest ID at any name server, or `None` unless all answered. A server without
    /// the record counts as `newest`, because it makes no sender renew an old policy.
    pub(super) fn oldest(&self, newest: u64) -> Option<u64> {
        let ids = self.ids.iter().map(|id| id.unwrap_or(newest));
        ids.min().filter(|_| self.is_complete)
    }

    /// Returns whether DNS confirms that `state` is at least as new as the policy ID that senders
    /// find.
    pub(super) fn is_known_to(&self, state: &State) -> bool {
        !self.ids.is_empty() && self.ids.iter().all(|id| *id <= state.mta_sts().id())
    }

    /// Returns whether any name server lacks the record, or has a different ID than `state`.
    pub(super) fn differs_from(&self, state: &State) -> bool {
        self.ids.iter().any(|id| *id != state.mta_sts().id())
    }
}

/// Returns the lowest policy ID in the TXT records of a name. An ID that the fleet did not create
/// counts as 0, the oldest.
fn parse_policy_id(texts: &[String]) -> Option<u64> {
    let id = |text: &String| text.strip_prefix(TEXT_PREFIX)?.trim_end_matches(';').parse().ok();
    let records = texts.iter().filter(|text| text.starts_with("v=STSv1"));
    records.map(|text| id(text).unwrap_or(0)).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_published_when_no_server_can_have_an_older_one() {
        let oldest = |servers: &[&[&str]], is_complete| {
            let owned = |texts: &[&str]| texts.iter().map(ToString::to_string).collect::<Vec<_>>();
            let ids = servers.iter().map(|texts| parse_policy_id(&owned(texts))).collect();
            PublishedIds { ids, is_complete, ttl_s: 60 }.oldest(9)
        };
        assert_eq!(oldest(&[&["v=STSv1; id=9"], &["other", "v=STSv1; id=7;"]], true), Some(7));
        assert_eq!(oldest(&[&["v=STSv1; id=9"], &[]], true), Some(9));
        assert_eq!(oldest(&[&["v=STSv1;id=byhand"]], true), Some(0));
        assert_eq!(oldest(&[&["v=STSv1; id=9"]], false), None);
    }
}
