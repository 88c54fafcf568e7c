//! Reads record sets from the authoritative servers.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use futures_util::future::join_all;
use hickory_proto::rr::RecordType;

use super::error::{Difference, SyncErrors};
use super::exchange::{ExchangeError, ServerRecords, read_sets};
use super::ownership::Ownership;
use super::sets::{RecordSet, RecordSets, SetName, describe};

/// A label that no zone is expected to contain, used to detect wildcard answers.
const PROBE_LABEL: &str = "mxfleet-probe";
/// The length of the longest DNS name that still has room for the probe label (RFC 1035 section
/// 2.3.4).
const PROBED_BYTES_MAX: usize = 252 - PROBE_LABEL.len();

/// The record sets that were read from the authoritative name servers.
#[derive(Debug, Default)]
pub(super) struct ObservedRecords {
    /// The servers that answered, with the sets that could be read.
    pub(super) answers: Vec<(SocketAddr, RecordSets)>,
    /// Whether all servers answered.
    pub(super) is_complete: bool,
}

impl ObservedRecords {
    /// Reads the `desired` and `watched` record sets from all `servers` concurrently.
    pub(super) async fn read(
        servers: &[SocketAddr],
        desired: &RecordSets,
        watched: &BTreeSet<SetName>,
        ownership: &Ownership,
    ) -> (Self, SyncErrors) {
        let results = join_all(servers.iter().map(|server| read(*server, desired, watched))).await;
        let (mut answers, mut errors) = (Vec::new(), SyncErrors::default());
        for (server, result) in servers.iter().zip(results) {
            match result {
                Ok(mut found) => {
                    ownership.ignore_foreign(desired, &mut found.sets);
                    for (set, error) in found.errors {
                        errors.add(set.mx_name(), error);
                    }
                    answers.push((*server, found.sets));
                }
                Err(error) => errors.add_for_all(error),
            }
        }
        (Self { is_complete: answers.len() == servers.len(), answers }, errors)
    }

    /// Returns the record set `name` from each server that has answered for it.
    pub(super) fn answers_for<'a>(
        &'a self,
        name: &'a SetName,
    ) -> impl Iterator<Item = &'a RecordSet> {
        self.answers.iter().filter_map(|(_, sets)| sets.get(name))
    }

    /// Returns whether all servers have the data of `desired`. The TTL is ignored, because
    /// providers may change it.
    pub(super) fn confirms(&self, name: &SetName, desired: &RecordSet) -> bool {
        let same = self.answers_for(name).filter(|found| found.data == desired.data);
        self.is_complete && same.count() == self.answers.len()
    }

    /// Returns whether any server has no address for `name`, or `None` if missing answers leave
    /// that open.
    pub(super) fn lacks_addresses(&self, name: &str) -> Option<bool> {
        let kinds =
            [RecordType::A, RecordType::AAAA].map(|kind| SetName { name: name.to_owned(), kind });
        let lacks = |sets: &RecordSets| {
            Some(sets.get(&kinds[0])?.data.is_empty() && sets.get(&kinds[1])?.data.is_empty())
        };
        let found: Vec<_> = self.answers.iter().map(|(_, sets)| lacks(sets)).collect();
        let is_missing = found.contains(&Some(true));
        (is_missing || (self.is_complete && !found.contains(&None))).then_some(is_missing)
    }

    /// Returns the difference at the first server whose data for `name` is not as desired.
    pub(super) fn difference(&self, name: &SetName, desired: &RecordSet) -> Option<Difference> {
        self.answers.iter().find_map(|(server, sets)| {
            let found = sets.get(name).filter(|found| found.data != desired.data)?;
            Some(Difference { server: *server, words: describe(name, desired, found) })
        })
    }

    /// Returns whether the data or the TTL at any server differs from `desired`.
    pub(super) fn differs(&self, name: &SetName, desired: &RecordSet) -> bool {
        self.answers_for(name).any(|found| !desired.is_same_as(found))
    }

    /// Returns every record set of every server.
    pub(super) fn sets(&self) -> impl Iterator<Item = (&SetName, &RecordSet)> {
        self.answers.iter().flat_map(|(_, sets)| sets)
    }
}

/// Reads the record sets from one server. An undesired answer that comes from a wildcard counts as
/// an empty set.
async fn read(
    server: SocketAddr,
    desired: &RecordSets,
    watched: &BTreeSet<SetName>,
) -> Result<ServerRecords, ExchangeError> {
    let mut found = read_sets(server, desired.keys().chain(watched)).await?;
    let mut unwanted = Vec::new();
    for (name, set) in &mut found.sets {
        let is_unwanted = desired.get(name).is_some_and(|desired| desired.data != set.data);
        if is_unwanted && !set.data.is_empty() && name.name.len() <= PROBED_BYTES_MAX {
            unwanted.push((wildcard_probes(name), set));
        }
    }
    let asked: Vec<SetName> = unwanted.iter().flat_map(|(probes, _)| probes.clone()).collect();
    let probed = read_sets(server, asked.iter()).await?.sets;
    for (probes, set) in unwanted {
        if probes.iter().all(|probe| probed.get(probe).is_some_and(|is| is.data == set.data)) {
            *set = RecordSet::default();
        }
    }
    Ok(found)
}

/// Returns a sibling and a child of the set's name. A wildcard answers for both only if the name
/// itself does not exist (RFC 4592 section 3.3.1).
fn wildcard_probes(set: &SetName) -> [SetName; 2] {
    let parent = set.name.split_once('.').map_or("", |(_, parent)| parent);
    [parent, &set.name]
        .map(|above| SetName { name: format!("{PROBE_LABEL}.{above}"), kind: set.kind })
}
