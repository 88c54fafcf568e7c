//! Splits the replicated state into parts for snapshots and digests, and restores it from them.
//!
//! The order and size of the parts depend only on the state, so equal states have equal parts.

use std::sync::Arc;

use bytes::Bytes;
use mxfleet_util::UnixTime;
use serde::{Deserialize, Serialize};

use crate::audit::{AuditEntry, AuditRecord};
use crate::authserv::AuthservIds;
use crate::blacklist::{NotesChunk, RulesPart};
use crate::certificates::{Certificate, FormerKey, NextCertificate};
use crate::collections::{Staged, in_pieces};
use crate::customers::Customer;
use crate::domains::Domain;
use crate::failover::Failover;
use crate::hosts::Hosts;
use crate::incidents::IncidentsPart;
use crate::incidents::outages::DomainOutages;
use crate::links::LinksPart;
use crate::migrations::{Migration, MigrationStep};
use crate::mta_sts::MtaStsPart;
use crate::names::{Assigned, CustomerTraffic, DomainMx, Names, Usage};
use crate::notices::Notice;
use crate::operators::{AccessPart, Operator};
use crate::recipients::{AnswersChunk, KnownPiece, ListPiece, RecipientAnswer};
use crate::requests::AppliedRequest;
use crate::return_paths::ReturnPaths;
use crate::senders::SenderRule;
use crate::settings::Settings;
use crate::sources::SourcesPart;
use crate::trace_log::TraceLogPart;
use crate::{Fault, HostId, OwnerId, State};

/// A piece of the replicated state: the unit in which snapshots store it and digests hash it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[expect(private_interfaces, reason = "other crates only encode and decode a part")]
pub enum Part {
    Core {
        clock: UnixTime,
        applied_index: u64,
        settings: Settings,
        hosts: Hosts,
        last_owner: OwnerId,
    },
    Customers(Vec<(u64, OwnerId, Customer)>),
    Domains(Vec<(u64, Domain)>),
    Requests(Vec<AppliedRequest>),
    BlacklistRules(RulesPart),
    BlacklistNotes(NotesChunk),
    Names(Names),
    Migrations(Vec<Migration>),
    MigrationSteps(Vec<(String, MigrationStep)>),
    Notices {
        rows: Vec<Notice>,
        last_id: u64,
    },
    Certificates {
        rows: Vec<Certificate>,
        version: u64,
    },
    CertificateFaults(Vec<(String, Fault)>),
    WaitingCertificates(Vec<NextCertificate>),
    FormerKeys(Vec<FormerKey>),
    Assignments(Vec<Assigned>),
    Traffic(Vec<(String, CustomerTraffic)>),
    RecipientList(ListPiece),
    StagedRecipients(Staged<String>),
    CalloutResults(AnswersChunk),
    DomainAnswers(Vec<(Arc<str>, RecipientAnswer)>),
    BlacklistLeaves(Vec<(u32, Bytes)>),
    ReturnPaths(ReturnPaths),
    Links(LinksPart),
    Incidents(IncidentsPart),
    Operators(Vec<Operator>),
    FormerOwners(Vec<(String, Vec<(OwnerId, UnixTime)>)>),
    Losses(Vec<(HostId, u64)>),
    Successors(Vec<(HostId, HostId)>),
    AuthservIds(AuthservIds),
    KnownRecipients(Vec<KnownPiece>),
    Senders(Vec<(String, SenderRule)>),
    TraceLog(TraceLogPart),
    Failovers(Vec<(HostId, Failover)>),
    MtaSts(MtaStsPart),
    Usages(Vec<(String, Usage)>),
    Outages(Vec<(String, DomainOutages)>),
    Availability(crate::availability::Availability),
    Access(AccessPart),
    Audit(Vec<AuditEntry>),
    DkimKey(crate::dkim::DkimKey),
    Surveyed(Vec<(String, (DomainMx, UnixTime))>),
    Sources(SourcesPart),
}

impl Part {
    /// Returns the part without the error texts of refused requests, whose wording may differ
    /// between versions of mxfleet.
    pub fn without_error_texts(mut self) -> Self {
        let forget = |record: &mut AuditRecord| record.refused.iter_mut().for_each(String::clear);
        match &mut self {
            Self::Requests(requests) => requests.iter_mut().for_each(AppliedRequest::forget_reason),
            Self::Audit(all) => all.iter_mut().for_each(|entry| forget(&mut entry.record)),
            _ => {}
        }
        self
    }
}

impl State {
    /// Splits the state into parts, beginning with the small ones.
    pub fn parts(&self) -> impl Iterator<Item = Part> {
        // The pattern below has no `..`, so that a new table of the state cannot be forgotten here.
        #[rustfmt::skip]
        let Self {
            customers, domains, sources, recipient_lists, answers, known,
            blacklist, senders, return_paths, settings, hosts, authserv_ids, usages,
            mta_sts, links, operators, losses, trace_log, failovers, availability,
            incidents, outages, audit, dkim_key, requests, clock, applied_index, surveyed,
            // The following tables are split by `name_parts`.
            names: _, assignments: _, traffic: _, certificates: _, migrations: _, notices: _,
            // The following fields are derived, so snapshots do not store them.
            default_policy: _, filters: _, request_time: _, ended: _, changes: _,
        } = self;
        let core = Part::Core {
            clock: *clock,
            applied_index: *applied_index,
            settings: settings.clone(),
            hosts: hosts.clone(),
            last_owner: customers.last_owner,
        };
        std::iter::once(core)
            .chain(in_pieces(customers.rows()).map(Part::Customers))
            .chain(in_pieces(domains.rows()).map(Part::Domains))
            .chain(requests.chunks().map(Part::Requests))
            .chain(blacklist.rules().map(Part::BlacklistRules))
            .chain(blacklist.notes_chunks().map(Part::BlacklistNotes))
            .chain(name_parts(self))
            .chain(recipient_lists.pieces().map(Part::RecipientList))
            .chain(recipient_lists.staged().map(Part::StagedRecipients))
            .chain(answers.chunks().map(Part::CalloutResults))
            .chain(in_pieces(answers.domains()).map(Part::DomainAnswers))
            .chain(in_pieces(blacklist.leaves()).map(Part::BlacklistLeaves))
            .chain([Part::ReturnPaths(return_paths.clone())])
            .chain(links.parts().map(Part::Links))
            .chain(incidents.parts().map(Part::Incidents))
            .chain(in_pieces(operators.iter().cloned()).map(Part::Operators))
            .chain(in_pieces(domains.former.rows()).map(Part::FormerOwners))
            .chain(in_pieces(losses.iter()).map(Part::Losses))
            .chain(in_pieces(losses.successors()).map(Part::Successors))
            .chain([Part::AuthservIds(authserv_ids.clone())])
            .chain(in_pieces(known.pieces()).map(Part::KnownRecipients))
            .chain(in_pieces(senders.rows()).map(Part::Senders))
            .chain(trace_log.parts().map(Part::TraceLog))
            .chain(in_pieces(failovers.rows()).map(Part::Failovers))
            .chain(availability.part().map(Part::Availability))
            .chain(mta_sts.parts().map(Part::MtaSts))
            .chain(in_pieces(usages.rows()).map(Part::Usages))
            .chain(in_pieces(surveyed.rows()).map(Part::Surveyed))
            .chain(in_pieces(outages.rows()).map(Part::Outages))
            .chain(operators.access_parts().map(Part::Access))
            .chain(audit.pieces().map(Part::Audit))
            .chain(dkim_key.as_deref().cloned().map(Part::DkimKey))
            .chain(sources.parts().map(Part::Sources))
    }

    /// Adds a part of a snapshot to a state that is being restored.
    pub fn restore(&mut self, part: Part) {
        match part {
            Part::Core { clock, applied_index, settings, hosts, last_owner } => {
                self.customers.last_owner = last_owner;
                self.clock = clock;
                self.applied_index = applied_index;
                self.settings = settings;
                self.derive_from_settings();
                self.hosts = hosts;
            }
            Part::Customers(rows) => self.customers.restore(rows),
            Part::Domains(rows) => self.domains.restore(rows),
            Part::Requests(chunk) => self.requests.restore(chunk),
            Part::Audit(piece) => self.audit.restore(piece),
            Part::BlacklistRules(part) => {
                if let RulesPart::Core { seed, .. } = &part {
                    self.answers.set_seed(*seed);
                }
                self.blacklist.restore_rules(part);
            }
            Part::BlacklistNotes(chunk) => self.blacklist.restore_notes(chunk),
            Part::Names(names) => self.names = names,
            Part::Migrations(rows) => self.migrations.restore(rows),
            Part::MigrationSteps(rows) => self.migrations.restore_steps(rows),
            Part::Notices { rows, last_id } => self.notices.restore(rows, last_id),
            Part::Certificates { rows, version } => self.certificates.restore(rows, version),
            Part::CertificateFaults(rows) => self.certificates.restore_faults(rows),
            Part::WaitingCertificates(rows) => self.certificates.restore_waiting(rows),
            Part::FormerKeys(rows) => self.certificates.restore_former_keys(rows),
            Part::Assignments(rows) => self.assignments.restore(rows),
            Part::Traffic(rows) => self.traffic.restore(rows),
            Part::RecipientList(piece) => {
                let domain = piece.domain.clone();
                self.recipient_lists.restore(piece);
                self.domains.restore_list(&domain, self.recipient_lists.bytes_of(&domain));
            }
            Part::StagedRecipients(staged) => self.recipient_lists.restore_staged(staged),
            Part::CalloutResults(chunk) => self.answers.restore(chunk),
            Part::DomainAnswers(rows) => self.answers.restore_domains(rows),
            Part::BlacklistLeaves(leaves) => self.blacklist.restore_leaves(leaves),
            Part::ReturnPaths(keys) => self.return_paths = keys,
            Part::DkimKey(key) => self.dkim_key = Some(key.into()),
            Part::Links(part) => self.links.restore(part),
            Part::Incidents(part) => self.incidents.restore(part),
            Part::Operators(rows) => self.operators.restore(rows),
            Part::FormerOwners(rows) => self.domains.former.restore(rows),
            Part::Losses(rows) => self.losses.restore(rows),
            Part::Successors(rows) => self.losses.restore_successors(rows),
            Part::AuthservIds(ids) => self.authserv_ids = ids,
            Part::KnownRecipients(pieces) => self.known.restore(pieces),
            Part::Senders(rows) => self.senders.restore(rows),
            Part::TraceLog(part) => self.trace_log.restore(part),
            Part::Failovers(rows) => self.failovers.restore(rows),
            Part::Availability(table) => self.availability = table,
            Part::MtaSts(part) => self.mta_sts.restore(part),
            Part::Surveyed(rows) => self.surveyed.restore(rows),
            Part::Sources(part) => self.sources.restore(part),
            Part::Usages(rows) => self.usages.restore(rows),
            Part::Outages(rows) => self.outages.restore(rows),
            Part::Access(part) => self.operators.restore_access(part),
        }
    }
}

/// Returns the parts for MX names and their related tables: migrations, notices, certificates,
/// assignments and traffic.
fn name_parts(state: &State) -> impl Iterator<Item = Part> {
    let last_id = state.notices.last_id();
    let notices = in_pieces(state.notices.rows());
    let version = state.certificates.version();
    let certificates = in_pieces(state.certificates.rows());
    let waiting = in_pieces(state.certificates.waiting_rows());
    let former_keys = in_pieces(state.certificates.former_key_rows());
    std::iter::once(Part::Names(state.names.clone()))
        .chain(in_pieces(state.migrations.rows()).map(Part::Migrations))
        .chain(in_pieces(state.migrations.step_rows()).map(Part::MigrationSteps))
        .chain(notices.map(move |rows| Part::Notices { rows, last_id }))
        .chain(certificates.map(move |rows| Part::Certificates { rows, version }))
        .chain(in_pieces(state.certificates.fault_rows()).map(Part::CertificateFaults))
        .chain(waiting.map(Part::WaitingCertificates))
        .chain(former_keys.map(Part::FormerKeys))
        .chain(in_pieces(state.assignments.rows()).map(Part::Assignments))
        .chain(in_pieces(state.traffic.rows()).map(Part::Traffic))
}
