//! The hosts that may be able to deliver mail that one host cannot.

use mxfleet_util::AgreedTime;

use super::{DomainReports, Finding, IncidentsView, ProblemKind, ServerProblem};
use crate::HostId;

/// The other hosts in service to which a host could transfer mail that it cannot deliver to a
/// domain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Detour<'a> {
    /// The domain whose server the host cannot deliver to.
    pub domain: &'a str,
    /// The problem that the host has with that server.
    pub problem: &'a ServerProblem,
    /// The hosts that have delivered to the domain since the problem began.
    pub proven: Vec<HostId>,
    /// The hosts that may be able to deliver to the domain, but have yet to prove it with a
    /// delivery.
    pub untried: Vec<HostId>,
}

impl<'a> IncidentsView<'a> {
    /// Returns the alternative hosts for each domain with which `host` reports a problem that other
    /// hosts may not have.
    pub fn detours(self, host: HostId, now: AgreedTime) -> Vec<Detour<'a>> {
        let rows = self.state.incidents.domains.iter();
        rows.filter_map(|(domain, row)| self.detour(host, domain, row, now)).collect()
    }

    fn detour(
        self,
        host: HostId,
        domain: &'a str,
        row: &'a DomainReports,
        now: AgreedTime,
    ) -> Option<Detour<'a>> {
        let report =
            |host| self.current_reports(row, now).find(|(of, _)| *of == host).map(|(_, one)| one);
        let problem = report(host)?.problem()?;
        // Hosts probe an unreachable server even without mail for it, so in that case a candidate
        // must have received a greeting.
        let needs_greeting = match problem.kind {
            ProblemKind::Slow | ProblemKind::Loop => return None,
            ProblemKind::Down | ProblemKind::Forbidden => true,
            ProblemKind::RejectsRelay
            | ProblemKind::RejectsRecipients
            | ProblemKind::Incompatible
            | ProblemKind::Certificate => false,
        };
        if self.maintenance_until(domain, now).is_some() {
            return None;
        }
        let mut detour = Detour { domain, problem, proven: Vec::new(), untried: Vec::new() };
        for other in self.state.hosts.iter().filter(|other| other.is_in_service()) {
            // Customers' servers may not know the addresses of a new host yet.
            let is_allowed = self.state.address_notice_ends_at(other) <= now.time();
            match report(other.id).map(|report| &report.finding) {
                // A host for which the server is only slow remains a candidate: a late delivery is
                // better than none. And some mail is better than none.
                Some(Finding::Fails(theirs))
                    if theirs.kind == ProblemKind::Slow
                        || (theirs.is_partial && !problem.is_partial) =>
                {
                    detour.untried.push(other.id);
                }
                Some(Finding::Fails(_)) => {}
                Some(Finding::Works { at }) if *at > row.since => detour.proven.push(other.id),
                Some(Finding::Greets { at }) if *at > row.since && is_allowed => {
                    detour.untried.push(other.id);
                }
                Some(Finding::Works { .. } | Finding::Greets { .. }) | None => {
                    detour.untried.extend((is_allowed && !needs_greeting).then_some(other.id));
                }
            }
        }
        Some(detour)
    }
}
