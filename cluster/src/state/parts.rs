//! The state in parts, for snapshots and digests.
//!
//! The order and size of the parts depend only on the state, so equal states have equal parts.

use std::net::SocketAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::authserv::AuthservIds;
use super::blacklist::{NotesChunk, RulesPart};
use super::certificates::FormerKey;
use super::collections::{Staged, in_pieces};
use super::failover::Failover;
use super::history::HistoryPart;
use super::hosts::Hosts;
use super::incidents::IncidentsPart;
use super::incidents::outages::DomainOutages;
use super::links::LinksPart;
use super::mta_sts::MtaStsPart;
use super::names::{Assigned, CustomerTraffic, Names, Usage};
use super::operators::AccessPart;
use super::recipients::{AnswersChunk, KnownPiece, ListPiece, OutageRecipients};
use super::requests::AppliedRequest;
use super::return_paths::ReturnPaths;
use super::{
    AuditEntry, AuditRecord, Certificate, Customer, Domain, Fault, HostShare, Migration,
    MigrationStep, NextCertificate, Notice, Operator, RecipientAnswer, SenderRule, Settings, State,
};
use crate::blob::Blob;
use crate::state::HostId;

/// Rows in a part, which must stay far below the codec's limit. A domain has at most about 6 KiB.
const ROWS: usize = 256;
/// A leaf has at most about 8 KiB.
const LEAVES: usize = 256;
/// A certificate with its key has at most about 80 KiB.
const CERTIFICATES: usize = 8;
/// A piece of known recipients has at most about 42 KiB.
const KNOWN_PIECES: usize = 32;
/// The names that a customer uses have at most 16 KiB.
const USAGES: usize = 128;
/// The outages of a domain have at most about 20 KiB.
const OUTAGES: usize = 64;

/// The cluster version from which digests leave out the reasons of refusals.
const COMPARABLE_SINCE: u16 = 6;

/// A part of the state.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Part {
    Core { clock_ms: u64, applied_index: u64, settings: Settings, hosts: Hosts },
    Customers(Vec<(u64, Customer)>),
    Domains(Vec<(u64, Domain)>),
    Requests(Vec<AppliedRequest>),
    Audit(Vec<AuditRecord>),
    BlacklistRules(RulesPart),
    BlacklistNotes(NotesChunk),
    StagedDomains(Staged<Domain>),
    Names(Names),
    Migrations(Vec<Migration>),
    MigrationSteps(Vec<(String, MigrationStep)>),
    Notices { rows: Vec<Notice>, last_id: u64 },
    Certificates { rows: Vec<Certificate>, version: u64 },
    CertificateFaults(Vec<(String, Fault)>),
    WaitingCertificates(Vec<NextCertificate>),
    FormerKeys(Vec<FormerKey>),
    Assignments(Vec<Assigned>),
    Traffic(Vec<(String, CustomerTraffic)>),
    RecipientList(ListPiece),
    StagedRecipients(Staged<String>),
    CalloutResults(AnswersChunk),
    DomainAnswers(Vec<(Arc<str>, RecipientAnswer)>),
    BlacklistLeaves(Vec<(u32, Blob)>),
    ReturnPaths(ReturnPaths),
    Links(LinksPart),
    Incidents(IncidentsPart),
    Connections(Vec<(SocketAddr, Vec<HostShare>)>),
    Operators(Vec<Operator>),
    LeftDomains(Vec<(String, Vec<(u64, String)>)>),
    Losses(Vec<(HostId, u64)>),
    Successors(Vec<(HostId, HostId)>),
    AuthservIds(AuthservIds),
    KnownRecipients(Vec<KnownPiece>),
    OutageRules(Vec<(String, OutageRecipients)>),
    Senders(Vec<(String, SenderRule)>),
    History(HistoryPart),
    Failovers(Vec<(HostId, Failover)>),
    MtaSts(MtaStsPart),
    Usages(Vec<(String, Usage)>),
    Letters(Vec<(String, String)>),
    Outages(Vec<(String, DomainOutages)>),
    Availability(super::Availability),
    Access(AccessPart),
    AuditEntries(Vec<AuditEntry>),
}

impl Part {
    /// Without the reasons of refusals, which each program words in its own way.
    pub(crate) fn without_reasons(mut self) -> Self {
        let forget = |record: &mut AuditRecord| record.refused.iter_mut().for_each(String::clear);
        match &mut self {
            Self::Requests(requests) => requests.iter_mut().for_each(AppliedRequest::forget_reason),
            Self::Audit(records) => records.iter_mut().for_each(forget),
            Self::AuditEntries(all) => all.iter_mut().for_each(|entry| forget(&mut entry.record)),
            _ => {}
        }
        self
    }
}

impl State {
    /// Whether all programs compute the same digest of this state.
    pub(crate) fn is_comparable(&self) -> bool {
        self.hosts.cluster_version() >= Some(COMPARABLE_SINCE)
    }

    /// The parts, small ones first.
    pub(crate) fn parts(&self) -> impl Iterator<Item = Part> {
        let core = Part::Core {
            clock_ms: self.clock_ms,
            applied_index: self.applied_index,
            settings: self.settings.clone(),
            hosts: self.hosts.clone(),
        };
        std::iter::once(core)
            .chain(in_pieces(self.customers.rows(), ROWS).map(Part::Customers))
            .chain(in_pieces(self.domains.rows(), ROWS).map(Part::Domains))
            .chain(self.requests.chunks().map(Part::Requests))
            .chain(self.audit.former_chunks().map(Part::Audit))
            .chain(self.blacklist.rules(ROWS).map(Part::BlacklistRules))
            .chain(self.blacklist.notes_chunks().map(Part::BlacklistNotes))
            .chain(self.staged_domains.staged().map(Part::StagedDomains))
            .chain(name_parts(self))
            .chain(self.recipient_lists.pieces().map(Part::RecipientList))
            .chain(self.recipient_lists.staged().map(Part::StagedRecipients))
            .chain(self.answers.chunks().map(Part::CalloutResults))
            .chain(in_pieces(self.answers.domains(), ROWS).map(Part::DomainAnswers))
            .chain(in_pieces(self.blacklist.leaves(), LEAVES).map(Part::BlacklistLeaves))
            .chain(self.return_paths.pieces(ROWS).map(Part::ReturnPaths))
            .chain(self.links.parts(ROWS).map(Part::Links))
            .chain(self.incidents.parts(ROWS).map(Part::Incidents))
            .chain(in_pieces(self.connections.rows(), ROWS).map(Part::Connections))
            .chain(in_pieces(self.operators.iter().cloned(), ROWS).map(Part::Operators))
            .chain(in_pieces(self.domains.left(), ROWS).map(Part::LeftDomains))
            .chain(in_pieces(self.losses.iter(), ROWS).map(Part::Losses))
            .chain(in_pieces(self.losses.successors(), ROWS).map(Part::Successors))
            .chain([Part::AuthservIds(self.authserv_ids.clone())])
            .chain(in_pieces(self.known.pieces(), KNOWN_PIECES).map(Part::KnownRecipients))
            .chain(in_pieces(self.outage_rules.rows(), ROWS).map(Part::OutageRules))
            .chain(in_pieces(self.senders.rows(), ROWS).map(Part::Senders))
            .chain(self.history.parts(ROWS).map(Part::History))
            .chain(in_pieces(self.failovers.rows(), 1).map(Part::Failovers))
            .chain(self.availability.part().map(Part::Availability))
            .chain(self.mta_sts.parts().map(Part::MtaSts))
            .chain(in_pieces(self.usages.rows(), USAGES).map(Part::Usages))
            .chain(in_pieces(self.letters.rows(), ROWS).map(Part::Letters))
            .chain(in_pieces(self.outages.rows(), OUTAGES).map(Part::Outages))
            .chain(self.operators.access_parts(ROWS).map(Part::Access))
            .chain(self.audit.pieces(ROWS).map(Part::AuditEntries))
    }

    /// Add a part to a state that is being restored.
    pub(crate) fn absorb(&mut self, part: Part) {
        match part {
            Part::Core { clock_ms, applied_index, settings, hosts } => {
                self.clock_ms = clock_ms;
                self.applied_index = applied_index;
                self.settings = settings;
                self.read_settings();
                self.hosts = hosts;
                self.remember_authserv_ids(); // older snapshots lack that part
            }
            Part::Customers(rows) => self.customers.absorb(rows),
            Part::Domains(rows) => self.domains.absorb(rows),
            Part::Requests(chunk) => self.requests.absorb(chunk),
            Part::Audit(chunk) => self.audit.absorb_former(chunk),
            Part::AuditEntries(piece) => self.audit.absorb(piece),
            Part::BlacklistRules(part) => {
                if let RulesPart::Core { seed, .. } = &part {
                    self.answers.set_seed(*seed);
                }
                self.blacklist.absorb_rules(part);
            }
            Part::BlacklistNotes(chunk) => self.blacklist.absorb_notes(chunk),
            Part::StagedDomains(staged) => self.staged_domains.absorb(staged),
            Part::Names(names) => self.names = names,
            Part::Migrations(rows) => self.migrations.absorb(rows),
            Part::MigrationSteps(rows) => self.migrations.absorb_steps(rows),
            Part::Notices { rows, last_id } => self.notices.absorb(rows, last_id),
            Part::Certificates { rows, version } => self.certificates.absorb(rows, version),
            Part::CertificateFaults(rows) => self.certificates.absorb_faults(rows),
            Part::WaitingCertificates(rows) => self.certificates.absorb_waiting(rows),
            Part::FormerKeys(rows) => self.certificates.absorb_former_keys(rows),
            Part::Assignments(rows) => self.assignments.absorb(rows),
            Part::Traffic(rows) => self.traffic.absorb(rows),
            Part::RecipientList(piece) => self.recipient_lists.absorb(piece),
            Part::StagedRecipients(staged) => self.recipient_lists.absorb_staged(staged),
            Part::CalloutResults(chunk) => self.answers.absorb(chunk),
            Part::DomainAnswers(rows) => self.answers.absorb_domains(rows),
            Part::BlacklistLeaves(leaves) => self.blacklist.absorb_leaves(leaves),
            Part::ReturnPaths(piece) => self.return_paths.absorb(piece),
            Part::Links(part) => self.links.absorb(part),
            Part::Incidents(part) => self.incidents.absorb(part),
            Part::Connections(rows) => self.connections.absorb(rows),
            Part::Operators(rows) => self.operators.absorb(rows),
            Part::LeftDomains(rows) => self.domains.absorb_left(rows),
            Part::Losses(rows) => self.losses.absorb(rows),
            Part::Successors(rows) => self.losses.absorb_successors(rows),
            Part::AuthservIds(ids) => self.authserv_ids = ids,
            Part::KnownRecipients(pieces) => self.known.absorb(pieces),
            Part::OutageRules(rows) => self.outage_rules.absorb(rows),
            Part::Senders(rows) => self.senders.absorb(rows),
            Part::History(part) => self.history.absorb(part),
            Part::Failovers(rows) => self.failovers.absorb(rows),
            Part::Availability(table) => self.availability = table,
            Part::MtaSts(part) => self.mta_sts.absorb(part),
            Part::Usages(rows) => self.usages.absorb(rows),
            Part::Letters(rows) => self.letters.absorb(rows),
            Part::Outages(rows) => self.outages.absorb(rows),
            Part::Access(part) => self.operators.absorb_access(part),
        }
    }
}

/// MX names, and everything that belongs to them.
fn name_parts(state: &State) -> impl Iterator<Item = Part> {
    let last_id = state.notices.last_id();
    // A notice with all its updates may be large.
    let notices = in_pieces(state.notices.rows(), 1);
    let version = state.certificates.version();
    let certificates = in_pieces(state.certificates.rows(), CERTIFICATES);
    let waiting = in_pieces(state.certificates.waiting_rows(), CERTIFICATES);
    let former_keys = in_pieces(state.certificates.former_key_rows(), CERTIFICATES);
    std::iter::once(Part::Names(state.names.clone()))
        .chain(in_pieces(state.migrations.rows(), ROWS).map(Part::Migrations))
        .chain(in_pieces(state.migrations.step_rows(), ROWS).map(Part::MigrationSteps))
        .chain(notices.map(move |rows| Part::Notices { rows, last_id }))
        .chain(certificates.map(move |rows| Part::Certificates { rows, version }))
        .chain(in_pieces(state.certificates.fault_rows(), 1).map(Part::CertificateFaults))
        .chain(waiting.map(Part::WaitingCertificates))
        .chain(former_keys.map(Part::FormerKeys))
        .chain(in_pieces(state.assignments.rows(), ROWS).map(Part::Assignments))
        .chain(in_pieces(state.traffic.rows(), ROWS).map(Part::Traffic))
}
