//! Converts the state in a backup of mxfleet 1.0.0-rc.2.
//!
//! That version saved parts of 44 kinds, where later ones save numbered tables. Each part becomes a
//! list of rows as cluster version 18 saves it, and its table loads that list. Finalization then
//! leads on to the present version, so this module needs no change when a table gets a successor.
#![expect(dead_code, reason = "what is dropped must be decoded too")]

use std::collections::BTreeMap;
use std::io;
use std::iter::{repeat, repeat_n};
use std::net::SocketAddr;

use bytes::Bytes;
use mxfleet_util::codec::{self, Kind};
use mxfleet_util::{CLUSTER_VERSION, UnixTime};
use serde::{Deserialize, Serialize};

use crate::audit::AuditEntry;
use crate::authserv::AuthservIds;
use crate::availability::Availability;
use crate::blacklist::{Exemption, Freeze, Guarded, Noted};
use crate::certificates::{Certificate, FormerKey, NextCertificate};
use crate::customers::Customer;
use crate::dkim::DkimKey;
use crate::domains::Domain;
use crate::failover::Failover;
use crate::hosts::{Hash, Hosts};
use crate::incidents::outages::DomainOutages;
use crate::incidents::{MaintenanceWindow, ProblemKind};
use crate::links::{Link, Mailed};
use crate::migrations::{Migration, MigrationStep};
use crate::mta_sts::{Common, Hosted};
use crate::names::{CustomerTraffic, DomainMx, Names, Usage};
use crate::notices::Notice;
use crate::operators::{Login, Operator};
use crate::parts::Reader;
use crate::recipients::{ListPiece, RecipientAnswer};
use crate::return_paths::ReturnKey;
use crate::senders::SenderRule;
use crate::settings::Settings;
use crate::sources::{SourceRow, Values, overhead_bytes};
use crate::table::Table;
use crate::trace_log::{Erasure, Tenure};
use crate::{CommandResult, Fault, HostId, OwnerId, Parts, State};

/// The cluster version of mxfleet 1.0.0-rc.2.
pub const VERSION: u16 = 11;

/// The operator's templates of notifications, by name. Later versions read them from files.
pub type Templates = BTreeMap<String, String>;

/// Rows by the name of a customer, a domain or an address.
type Named<T> = Vec<(String, T)>;

/// A part of a snapshot. The encoding is positional, so a tuple stands for a struct that is gone.
#[derive(Deserialize)]
enum Part {
    Core(UnixTime, u64, Settings, Hosts, OwnerId),
    Customers(Vec<(u64, OwnerId, Customer)>),
    Domains(Vec<(u64, Domain)>),
    Requests(Vec<(u128, u64, u64, CommandResult)>),
    BlacklistRules(RulesPart),
    BlacklistNotes { is_later: bool, rows: Vec<Noted> },
    Names(Names),
    Migrations(Vec<Migration>),
    MigrationSteps(Named<MigrationStep>),
    Notices { rows: Vec<Notice>, last_id: u64 },
    Certificates { rows: Vec<Certificate>, version: u64 },
    CertificateFaults(Named<Fault>),
    WaitingCertificates(Vec<NextCertificate>),
    FormerKeys(Vec<FormerKey>),
    Assignments(Named<Vec<String>>),
    Traffic(Named<CustomerTraffic>),
    RecipientList(ListPiece),
    StagedRecipients(u128, String, u64, Vec<String>),
    CalloutResults { is_known: bool, rows: Named<Option<RecipientAnswer>> },
    DomainAnswers(Named<RecipientAnswer>),
    BlacklistLeaves(Vec<(u32, Bytes)>),
    ReturnPaths(Vec<ReturnKey>),
    Links(LinksPart),
    Incidents(IncidentsPart),
    Connections(Vec<(SocketAddr, Vec<HostShare>)>),
    Operators(Vec<Operator>),
    FormerOwners(Named<Vec<(OwnerId, UnixTime)>>),
    Losses(Vec<(HostId, u64)>),
    Successors(Vec<(HostId, HostId)>),
    AuthservIds(AuthservIds),
    KnownRecipients(Named<Named<UnixTime>>),
    Senders(Named<SenderRule>),
    TraceLog(TraceLogPart),
    Failovers(Vec<(HostId, Failover)>),
    MtaSts(MtaStsPart),
    Usages(Named<Usage>),
    Templates(Named<String>),
    Outages(Named<DomainOutages>),
    Availability(Availability),
    Access(AccessPart),
    Audit(Vec<AuditEntry>),
    DkimKey(DkimKey),
    Surveyed(Named<(DomainMx, UnixTime)>),
    Sources(SourcesPart),
}

type HostShare = (HostId, u32, u32, u32, u64, UnixTime);

#[derive(Deserialize)]
enum RulesPart {
    Core { reports: Vec<(HostId, u64, u64)>, seed: u64, sweep_at: u64, guarded: Guarded },
    Exempt(Named<Exemption>),
    Frozen(Named<Freeze>),
    Suspects(Named<Vec<UnixTime>>),
}

#[derive(Deserialize)]
enum LinksPart {
    Links(Vec<(Hash, Link)>),
    Mailed(Vec<Mailed>),
}

#[derive(Deserialize)]
enum IncidentsPart {
    Domains(Named<(UnixTime, Vec<HostReport>)>),
    Servers(Vec<(HostId, u64)>),
    Notifications(Named<(Vec<String>, Vec<UnixTime>)>),
    Maintenance(Named<MaintenanceWindow>),
}

type HostReport = (HostId, UnixTime, Finding);

#[derive(Deserialize)]
enum Finding {
    Works(UnixTime),
    Fails(ProblemKind, UnixTime, String),
    Greets(UnixTime),
}

#[derive(Deserialize)]
enum TraceLogPart {
    Removed(Vec<(Tenure, UnixTime)>),
    Handovers(Vec<(HostId, String)>),
    Erasures(Vec<(u64, Erasure)>),
    LastErasure(u64),
}

#[derive(Deserialize)]
enum MtaStsPart {
    Common(Common),
    Rows(Named<Hosted>),
}

#[derive(Deserialize)]
enum AccessPart {
    Logins(Vec<(Hash, Login)>),
    Uses(Named<UnixTime>),
}

#[derive(Deserialize)]
enum SourcesPart {
    Marks(Named<String>),
    Tombstones(Named<(UnixTime, Removed)>),
    List(ListPiece),
}

#[derive(Deserialize)]
enum Removed {
    Customer { row: Customer, owner: OwnerId, names: Vec<String>, source: Option<String> },
    Domain(Box<Domain>),
}

/// What has been read so far.
#[derive(Default)]
struct Conversion {
    state: State,
    templates: Templates,
    /// The source of each row. A source is now charged for its rows, so these are converted last.
    marks: BTreeMap<String, String>,
    tombstones: BTreeMap<String, (UnixTime, Removed)>,
}

/// Returns the state in `parts` with the newest cluster version, and the operator's templates.
///
/// # Errors
///
/// Fails if a part cannot be read or decoded.
pub fn load(parts: Parts<'_>) -> io::Result<(State, Templates)> {
    let mut conversion = Conversion::default();
    for part in parts {
        conversion.add(codec::decode_part(&part?)?)?;
    }
    let Conversion { mut state, templates, marks, tombstones } = conversion;
    state.derive_from_tables();
    add_sources(&mut state, &marks, tombstones)?;
    // No host can return to the former program, so the upgrade is finalized at once.
    state.hosts.version = Some(CLUSTER_VERSION);
    state.convert_from(VERSION);
    Ok((state, templates))
}

impl Conversion {
    #[expect(clippy::too_many_lines, reason = "it is one table, with a row for each part")]
    fn add(&mut self, part: Part) -> io::Result<()> {
        let state = &mut self.state;
        match part {
            Part::Core(clock, applied_index, settings, hosts, last_owner) => {
                (state.clock, state.applied_index) = (clock, applied_index);
                (state.settings, state.hosts) = (settings, hosts);
                add(&mut state.customers, 2, [last_owner])
            }
            Part::Customers(rows) => {
                add(&mut state.customers, 0, rows.iter().map(|(at, _, row)| (&row.id, at, row)))?;
                let owners = rows.iter().map(|(_, owner, row)| (&row.id, owner));
                add(&mut state.customers, 1, unversioned(owners))
            }
            Part::Domains(rows) => {
                add(&mut state.domains, 0, rows.iter().map(|(at, row)| (&row.name, at, row)))
            }
            Part::FormerOwners(rows) => add(&mut state.domains, 1, unversioned(rows)),
            Part::RecipientList(piece) => add(&mut state.recipient_lists, 0, [piece]),
            Part::KnownRecipients(rows) => add(&mut state.known, 0, rows),
            Part::CalloutResults { is_known: true, rows } => add(&mut state.answers, 1, [rows]),
            Part::CalloutResults { is_known: false, rows } => add(&mut state.answers, 2, [rows]),
            Part::DomainAnswers(rows) => add(&mut state.answers, 3, unversioned(rows)),
            Part::BlacklistRules(RulesPart::Exempt(rows)) => add(&mut state.blacklist, 0, rows),
            Part::BlacklistRules(RulesPart::Frozen(rows)) => add(&mut state.blacklist, 2, rows),
            Part::BlacklistRules(RulesPart::Suspects(rows)) => add(&mut state.blacklist, 3, rows),
            Part::BlacklistRules(RulesPart::Core { seed, sweep_at, guarded, .. }) => {
                add(&mut state.blacklist, 4, [guarded])?;
                add(&mut state.blacklist, 5, [seed])?;
                add(&mut state.blacklist, 6, [sweep_at])?;
                add(&mut state.answers, 0, [seed])
            }
            Part::BlacklistNotes { is_later: false, rows } => add(&mut state.blacklist, 7, [rows]),
            Part::BlacklistNotes { is_later: true, rows } => add(&mut state.blacklist, 8, [rows]),
            Part::BlacklistLeaves(rows) => add(&mut state.blacklist, 9, rows),
            Part::Senders(rows) => add(&mut state.senders, 0, rows),
            Part::ReturnPaths(keys) => add(&mut state.return_paths, 0, keys),
            Part::DkimKey(key) => add(&mut state.dkim_key, 0, [Some(key)]),
            Part::AuthservIds(ids) => add(&mut state.authserv_ids, 0, [ids]),
            Part::Names(names) => add(&mut state.names, 0, [names]),
            Part::Assignments(rows) => add(&mut state.assignments, 0, unversioned(rows)),
            Part::Usages(rows) => add(&mut state.usages, 0, unversioned(rows)),
            Part::Surveyed(rows) => add(&mut state.surveyed, 0, unversioned(rows)),
            Part::Traffic(rows) => add(&mut state.traffic, 0, unversioned(rows)),
            Part::Certificates { rows, version } => {
                add(&mut state.certificates, 0, rows.iter().map(|row| (row.id(), row)))?;
                add(&mut state.certificates, 1, [version])
            }
            Part::CertificateFaults(rows) => add(&mut state.certificates, 2, rows),
            Part::WaitingCertificates(rows) => {
                add(&mut state.certificates, 3, rows.iter().map(|row| (row.certificate.id(), row)))
            }
            Part::FormerKeys(rows) => add(&mut state.certificates, 4, rows),
            Part::Migrations(rows) => {
                add(&mut state.migrations, 0, rows.iter().map(|row| (row.id, row)))
            }
            Part::MigrationSteps(rows) => add(&mut state.migrations, 1, unversioned(rows)),
            Part::MtaSts(MtaStsPart::Common(common)) => add(&mut state.mta_sts, 0, [common]),
            Part::MtaSts(MtaStsPart::Rows(rows)) => add(&mut state.mta_sts, 1, unversioned(rows)),
            Part::Notices { rows, last_id } => {
                add(&mut state.notices, 0, rows.iter().map(|row| (row.id, row)))?;
                add(&mut state.notices, 1, [last_id])
            }
            Part::Links(LinksPart::Links(rows)) => add(&mut state.links, 0, rows),
            Part::Links(LinksPart::Mailed(rows)) => add(&mut state.links, 1, rows),
            Part::Operators(rows) => {
                add(&mut state.operators, 0, rows.iter().map(|row| (&row.name, row)))
            }
            Part::Access(AccessPart::Logins(rows)) => add(&mut state.operators, 1, rows),
            Part::Access(AccessPart::Uses(rows)) => add(&mut state.operators, 2, rows),
            Part::Audit(rows) => add(&mut state.audit, 0, rows),
            Part::Losses(rows) => add(&mut state.losses, 0, rows),
            Part::Successors(rows) => add(&mut state.losses, 1, rows),
            Part::TraceLog(TraceLogPart::Removed(rows)) => {
                add(&mut state.trace_log, 0, rows.iter().map(|row| (row.0.id, row)))
            }
            Part::TraceLog(TraceLogPart::Handovers(rows)) => add(&mut state.trace_log, 1, rows),
            Part::TraceLog(TraceLogPart::Erasures(rows)) => add(&mut state.trace_log, 2, rows),
            Part::TraceLog(TraceLogPart::LastErasure(last)) => add(&mut state.trace_log, 3, [last]),
            Part::Failovers(rows) => add(&mut state.failovers, 0, rows),
            Part::Availability(table) => add(&mut state.availability, 0, [table]),
            Part::Incidents(IncidentsPart::Maintenance(rows)) => add(&mut state.incidents, 4, rows),
            Part::Outages(rows) => add(&mut state.outages, 0, rows),
            Part::Sources(SourcesPart::List(piece)) => add(&mut state.sources, 2, [piece]),
            Part::Sources(SourcesPart::Marks(rows)) => extend(&mut self.marks, rows),
            Part::Sources(SourcesPart::Tombstones(rows)) => extend(&mut self.tombstones, rows),
            Part::Templates(rows) => extend(&mut self.templates, rows),
            // These were in progress on the former hosts. The new ones report for themselves.
            Part::Requests(_)
            | Part::StagedRecipients(..)
            | Part::Connections(_)
            | Part::Incidents(
                IncidentsPart::Domains(_)
                | IncidentsPart::Servers(_)
                | IncidentsPart::Notifications(_),
            ) => Ok(()),
        }
    }
}

/// Converts the table of sources. A removed domain used to keep its mark; now only its tombstone
/// names the source.
fn add_sources(
    state: &mut State,
    marks: &BTreeMap<String, String>,
    tombstones: BTreeMap<String, (UnixTime, Removed)>,
) -> io::Result<()> {
    let (mut charged, mut removed) = (Vec::new(), BTreeMap::new());
    for (key, source) in marks {
        let row = match key.strip_prefix('@') {
            Some(id) => SourceRow::Customer(id.to_owned()),
            None => SourceRow::Domain(key.clone()),
        };
        match row.bytes(state) {
            0 => _ = removed.insert(key.clone(), (Some(source.clone()), state.clock, None)),
            bytes => charged.push((key, (source, bytes))),
        }
    }
    for (key, (at, row)) in tombstones {
        let (source, values) = match row {
            Removed::Customer { row, owner, names, source } => {
                (source, Values::Customer { row, owner, names })
            }
            Removed::Domain(row) => (marks.get(&key).cloned(), Values::Domain(row.into())),
        };
        removed.insert(key, (source, at, Some(values)));
    }
    let tombstones = removed.iter().map(|(key, (source, at, values))| {
        let bytes = overhead_bytes(key) + codec::size(values).unwrap_or_default() as u64;
        (key, (source, at, bytes, values))
    });
    add(&mut state.sources, 0, unversioned(charged))?;
    add(&mut state.sources, 1, unversioned(tombstones))
}

/// Lets `table` load `rows` as the list with the number `list`, in the order of its `Table::save`.
/// All its other lists are empty, and so change nothing.
fn add(
    table: &mut dyn Table,
    list: usize,
    rows: impl IntoIterator<Item: Serialize>,
) -> io::Result<()> {
    let rows = codec::encode(Kind::SnapshotPart, &Vec::from_iter(rows))?;
    let end = codec::encode(Kind::SnapshotPart, &Vec::<()>::new())?;
    let parts = &mut repeat_n(end.clone(), list).chain([rows]).chain(repeat(end)).map(Ok);
    table.load(&mut Reader { parts, table: "of 1.0.0-rc.2", keeps_rows: true })
}

/// Gives each row of a sharded table the version 0.
fn unversioned<K, V>(rows: impl IntoIterator<Item = (K, V)>) -> impl Iterator<Item = (K, u64, V)> {
    rows.into_iter().map(|(key, value)| (key, 0, value))
}

fn extend<V>(all: &mut BTreeMap<String, V>, rows: Named<V>) -> io::Result<()> {
    all.extend(rows);
    Ok(())
}
