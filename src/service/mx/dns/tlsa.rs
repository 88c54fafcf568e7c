//! Evaluates observed TLSA records, for new certificates that wait until senders can find their
//! keys in DNS. This module does no I/O.

use std::collections::BTreeSet;

use hickory_proto::rr::RecordType;
use mxfleet_state::State;
use mxfleet_state::certificates::CertificateCommand;
use mxfleet_util::UnixTime;

use super::sets::{Data, RecordSet, RecordSets, SetName};
use crate::mx::records::tlsa_owner;

/// Returns the TLSA record sets that must be observed to decide when waiting certificates can be
/// used.
pub(super) fn watched_tlsa_sets(state: &State, now: UnixTime) -> BTreeSet<SetName> {
    let awaits =
        |name: &str| state.certificates().waiting().any(|next| next.certificate.covers(name));
    let waiting = state.certificates().names_with_tlsa(now).filter(|row| awaits(&row.name));
    waiting
        .chain(state.certificates().names_with_old_tlsa())
        .map(|row| tlsa_set_name(&row.name))
        .collect()
}

/// Returns the commands that record which keys are in DNS, given the record sets `observed` at each
/// name server.
pub(super) fn tlsa_commands(
    state: &State,
    observed: &[RecordSets],
    now: UnixTime,
) -> Vec<CertificateCommand> {
    let all_have = |name: &str, good: &dyn Fn(&RecordSet) -> bool| {
        let set = tlsa_set_name(name);
        observed.iter().all(|sets| sets.get(&set).is_some_and(good))
    };
    let one_has = |name: &str, bad: &dyn Fn(&RecordSet) -> bool| {
        let set = tlsa_set_name(name);
        observed.iter().any(|sets| sets.get(&set).is_some_and(bad))
    };
    let mut changes = Vec::new();
    for next in state.certificates().waiting() {
        let certificate = &next.certificate;
        let key = Data::key(certificate.key_hash);
        let has_key = |set: &RecordSet| set.data.is_empty() || set.data.contains(&key);
        let mut names =
            state.certificates().names_with_tlsa(now).filter(|row| certificate.covers(&row.name));
        let is_in_dns = match next.starts_at {
            None => names.all(|row| all_have(&row.name, &has_key)),
            Some(_) => !names.any(|row| one_has(&row.name, &|set| !has_key(set))),
        };
        if is_in_dns != next.starts_at.is_some() {
            let (name, key_hash) = (certificate.id(), certificate.key_hash);
            changes.push(CertificateCommand::KeyInDns { name, key_hash, is_in_dns });
        }
    }
    let left = state.certificates().names_with_old_tlsa();
    let gone = left.filter(|row| all_have(&row.name, &|set| set.data.is_empty()));
    let names: Vec<String> = gone.map(|row| row.name.clone()).collect();
    if !names.is_empty() {
        changes.push(CertificateCommand::KeysOutOfDns { names });
    }
    changes
}

fn tlsa_set_name(name: &str) -> SetName {
    SetName { name: tlsa_owner(name), kind: RecordType::TLSA }
}
