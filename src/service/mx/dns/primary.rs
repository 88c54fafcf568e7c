//! Sends dynamic updates to the primary name server. Names are updated in batches. A rejected batch
//! is repeated name by name, so that the error of one name does not affect the others.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use hickory_proto::op::Message;
use hickory_proto::rr::TSigner;
use mxfleet_base::system::clock::wall_time;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_cluster::Cluster;

use super::exchange::{ExchangeError, read_sets, send_update};
use super::ownership::Ownership;
use super::sets::{RecordSets, SetName, differences};
use super::update::{compose, compose_new};

/// The most MX names in one update, because a DNS message is limited to 64 KiB.
const NAMES_MAX: usize = 60;

/// The primary name server, which accepts dynamic updates.
pub(super) struct Primary<'a> {
    pub(super) server: SocketAddr,
    pub(super) zone: &'a str,
    pub(super) key: Option<&'a TSigner>,
    pub(super) ownership: &'a Ownership,
    pub(super) cluster: &'a Cluster,
}

impl Primary<'_> {
    /// Updates the primary's records to `desired`. Returns the errors that affect single MX names.
    pub(super) async fn update(
        &self,
        desired: &RecordSets,
    ) -> Result<BTreeMap<String, ExchangeError>, ExchangeError> {
        let mut found = read_sets(self.server, desired.keys()).await?;
        self.ownership.ignore_foreign(desired, &mut found.sets);
        let unread: BTreeSet<&str> = found.errors.keys().map(SetName::mx_name).collect();
        let mut changes = differences(desired, &found.sets);
        changes.retain(|(set, _)| !unread.contains(set.mx_name()));
        let mut sets: Vec<SetName> = changes.iter().map(|(set, _)| set.clone()).collect();
        sets.sort_by(|a, b| a.mx_name().cmp(b.mx_name()));
        let names = sets.chunk_by(|a, b| a.mx_name() == b.mx_name());
        let (occupied, names): (Vec<_>, Vec<_>) =
            names.partition(|sets| self.ownership.describe_foreign(sets, &found.sets).is_some());
        let descriptions: BTreeMap<SetName, String> = changes.into_iter().collect();
        let log = |set: &SetName| {
            let difference = descriptions.get(set).map_or("", String::as_str);
            tracing::info!(server = %self.server, "updated DNS: {difference}");
        };
        let mut errors = BTreeMap::new();
        let name_of = |sets: &[SetName]| sets.first().map_or("", SetName::mx_name).to_owned();
        for sets in &occupied {
            match self.add_new_name(sets, &found.sets, desired).await {
                Ok(()) => sets.iter().for_each(log),
                Err(error) => drop(errors.insert(name_of(sets), error)),
            }
        }
        for batch in names.chunks(NAMES_MAX) {
            let sent = match batch {
                [_] => None,
                _ => Some(self.send(&batch.concat(), &found.sets, desired).await),
            };
            match sent {
                Some(Ok(())) => batch.concat().iter().for_each(log),
                Some(Err(error)) if !error.may_concern_one_name() => return Err(error),
                Some(Err(_)) | None => {
                    for sets in batch {
                        match self.replace(sets, &found.sets, desired).await {
                            Ok(()) => sets.iter().for_each(log),
                            Err(error) => drop(errors.insert(name_of(sets), error)),
                        }
                    }
                }
            }
        }
        if !sets.is_empty() {
            METRICS.dns_updates_total.inc();
        }
        for (set, error) in found.errors {
            errors.entry(set.mx_name().to_owned()).or_insert(error);
        }
        Ok(errors)
    }

    /// Adds a new name that seems to have foreign records. The server accepts the update if those
    /// records only come from a wildcard of the zone.
    async fn add_new_name(
        &self,
        sets: &[SetName],
        found: &RecordSets,
        desired: &RecordSets,
    ) -> Result<(), ExchangeError> {
        let update = compose_new(self.zone, sets, found, desired)?;
        match self.send_as_leader(update).await {
            Err(ExchangeError::Changed(server)) => {
                let name = sets.first().map_or("", SetName::mx_name).to_owned();
                let what = self.ownership.describe_foreign(sets, found).unwrap_or_default();
                Err(ExchangeError::Taken { server, name, what })
            }
            sent => sent,
        }
    }

    /// Replaces the record sets of one name. Records that come from a wildcard of the zone look
    /// like the name's own but cannot be replaced, so a second update assumes that the sets do not
    /// exist.
    async fn replace(
        &self,
        sets: &[SetName],
        found: &RecordSets,
        desired: &RecordSets,
    ) -> Result<(), ExchangeError> {
        match self.send(sets, found, desired).await {
            Err(ExchangeError::Changed(_)) => {}
            sent => return sent,
        }
        let now = read_sets(self.server, sets.iter()).await?;
        if sets.iter().any(|set| now.sets.get(set) != found.get(set)) {
            return Err(ExchangeError::Changed(self.server));
        }
        match self.send(sets, &RecordSets::new(), desired).await {
            Err(ExchangeError::Changed(server)) => {
                let name = sets.first().map_or("", SetName::mx_name);
                let why = format!("its records of {name} differ from its answers");
                Err(ExchangeError::Refused { server, why })
            }
            sent => sent,
        }
    }

    async fn send(
        &self,
        sets: &[SetName],
        found: &RecordSets,
        desired: &RecordSets,
    ) -> Result<(), ExchangeError> {
        self.send_as_leader(compose(self.zone, sets, found, desired)?).await
    }

    /// Sends `update` if this node is still the leader, since reading the server may have taken a
    /// while. If the next leader changes the records after this check, the prerequisites of the
    /// update fail.
    async fn send_as_leader(&self, update: Message) -> Result<(), ExchangeError> {
        if !self.cluster.acts_for_fleet() {
            return Err(ExchangeError::NotLeader);
        }
        send_update(self.server, update, self.key, wall_time().secs()).await
    }
}
