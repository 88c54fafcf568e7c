//! The hosts that may be able to deliver mail that one host cannot.

use super::{DomainReports, Finding, IncidentsView, ProblemKind};
use crate::clocks::AgreedTime;
use crate::state::HostId;

/// Where a host's mail for a domain could go. Both lists have only other hosts in service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Detour<'a> {
    /// The domain, whose server fails for that host.
    pub domain: &'a str,
    /// Hosts that have delivered to it since the problem began.
    pub proven: Vec<HostId>,
    /// Hosts about which only a delivery can show that.
    pub untried: Vec<HostId>,
}

impl<'a> IncidentsView<'a> {
    /// The domains with which `host` reports a problem that others may not have.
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
        let report = |host| self.current(row, now).find(|(of, _)| *of == host).map(|(_, one)| one);
        // Other hosts connect to a server that is down, even without mail for it.
        let needs_greeting = match report(host)?.problem()?.kind {
            ProblemKind::Slow | ProblemKind::Loop => return None,
            ProblemKind::Down | ProblemKind::Forbidden => true,
            ProblemKind::RejectsRelay
            | ProblemKind::RejectsRecipients
            | ProblemKind::Incompatible => false,
        };
        if self.maintenance_until(domain, now).is_some() {
            return None;
        }
        let mut detour = Detour { domain, proven: Vec::new(), untried: Vec::new() };
        for other in self.state.hosts.iter().filter(|other| other.is_in_service()) {
            // Customers' servers may not know the addresses of a new host yet.
            let is_allowed = self.state.allowed_from(other) <= now.time();
            match report(other.id).map(|report| &report.finding) {
                // A late delivery is better than none.
                Some(Finding::Fails(problem)) if problem.kind == ProblemKind::Slow => {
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
