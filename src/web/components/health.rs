//! Computes the status of a domain, so that all pages show the same status. This module does no
//! I/O.

use maud::Markup;
use mxfleet_state::incidents::ProblemKind;
use mxfleet_state::names::MxStatus;

use super::layout::Level;
use super::parts::status;

/// The status of mail to a domain, ordered from worst to best. A customer has the worst status of
/// its domains.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Health {
    /// The domain's server has an open incident.
    Failing(ProblemKind),
    /// None of the domain's MX records leads to a server.
    DeadMx,
    /// All mail to the domain is deferred, but no incident has been opened so far.
    Deferred,
    /// The domain's customer is suspended.
    Suspended,
    /// Mail waits until announced maintenance of the domain's server has ended.
    Maintenance,
    /// The domain's MX records need a change.
    WrongMx,
    /// The domain's MX records lead only to servers outside the fleet.
    OtherMx,
    /// The domain's MX records could not be looked up.
    UnknownMx,
    /// The domain has no known problem.
    Ok,
}

/// What is known about the delivery to a domain.
#[derive(Clone, Copy)]
pub(crate) struct Delivery {
    pub(crate) incident: Option<ProblemKind>,
    pub(crate) is_in_maintenance: bool,
    /// Whether some host can deliver no mail to the domain. An incident opens only after
    /// `incident.after`, and until then such a domain must not look healthy.
    pub(crate) is_deferred: bool,
    pub(crate) is_suspended: bool,
}

impl Health {
    pub(crate) fn of_delivery(delivery: Delivery) -> Self {
        match delivery {
            Delivery { incident: Some(kind), .. } => Self::Failing(kind),
            Delivery { is_in_maintenance: true, .. } => Self::Maintenance,
            Delivery { is_deferred: true, .. } => Self::Deferred,
            Delivery { is_suspended: true, .. } => Self::Suspended,
            Delivery { .. } => Self::Ok,
        }
    }

    pub(crate) fn from_mx_status(status: Option<MxStatus>) -> Self {
        match status {
            Some(MxStatus::Dead) => Self::DeadMx,
            Some(MxStatus::Wrong) => Self::WrongMx,
            Some(MxStatus::Elsewhere) => Self::OtherMx,
            Some(MxStatus::Unknown) => Self::UnknownMx,
            Some(MxStatus::Correct) | None => Self::Ok,
        }
    }

    pub(crate) fn level(self) -> Level {
        match self {
            Self::Failing(_) | Self::DeadMx => Level::Issue,
            Self::Deferred | Self::Suspended | Self::WrongMx | Self::OtherMx => Level::Reduced,
            Self::Maintenance | Self::UnknownMx => Level::Planned,
            Self::Ok => Level::Good,
        }
    }

    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Failing(ProblemKind::Down) => "server down",
            Self::Failing(ProblemKind::RejectsRelay) => "server rejects us",
            Self::Failing(ProblemKind::RejectsRecipients) => "server rejects good mail",
            Self::Failing(ProblemKind::Slow) => "server slow",
            Self::Failing(ProblemKind::Forbidden) => "address not allowed",
            Self::Failing(ProblemKind::Loop) => "mail loop",
            Self::Failing(ProblemKind::Incompatible) => "server incompatible",
            Self::Failing(ProblemKind::Certificate) => "certificate not valid",
            Self::Deferred => "mail deferred",
            Self::Suspended => "suspended",
            Self::Maintenance => "maintenance",
            Self::DeadMx => "no working MX",
            Self::WrongMx => "MX needs a change",
            Self::OtherMx => "MX points elsewhere",
            Self::UnknownMx => "MX not known",
            Self::Ok => "ok",
        }
    }

    pub(crate) fn status(self) -> Markup {
        status(self.level(), self.label())
    }
}
