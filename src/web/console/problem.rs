//! The rows of the overview's "Needs attention" list, and the data that they are computed from.

use maud::{Markup, html};
use mxfleet_admin::hosts::HostRow;
use mxfleet_admin::names::NameRow;
use mxfleet_service::health::{Check, Problem};
use mxfleet_state::State;
use mxfleet_util::AgreedTime;

use super::hosts::level;
use crate::components::prose::capitalized;
use crate::components::queued::Queues;
use crate::components::{Level, prose, status_icon};

/// What this host knows about the fleet, as input for the "Needs attention" list.
pub(super) struct FleetSignals<'a> {
    pub(super) state: &'a State,
    pub(super) now: AgreedTime,
    /// Whether a quorum has recently confirmed that `state` is up to date.
    pub(super) is_current: bool,
    /// Whether the visitor may list operators, and so may see warnings about their tokens.
    pub(super) shows_tokens: bool,
    pub(super) hosts: &'a [HostRow],
    pub(super) names: &'a [NameRow],
    pub(super) queues: &'a Queues,
}

/// The party that can fix a problem.
#[derive(Clone, Copy)]
pub(super) enum ResponsibleParty {
    Ours,
    Customer,
    Senders,
    /// The responsible party is unknown, as when the hosts disagree about a server or have not
    /// compared their findings yet.
    Unknown,
}

impl ResponsibleParty {
    fn label(self) -> &'static str {
        match self {
            Self::Ours => "Our side",
            Self::Customer => "Customer's side",
            Self::Senders => "Senders' side",
            Self::Unknown => "Either side",
        }
    }
}

/// One row of the list.
pub(super) struct AttentionRow {
    pub(super) level: Level,
    pub(super) side: ResponsibleParty,
    pub(super) title: String,
    /// The URL path of the page with details about the problem.
    pub(super) href: String,
    pub(super) detail: Markup,
}

impl AttentionRow {
    /// Creates a problem that the fleet's operators are responsible for.
    pub(super) fn new(level: Level, title: String, href: &str, detail: &str) -> Self {
        Self {
            level,
            side: ResponsibleParty::Ours,
            title,
            href: href.to_owned(),
            detail: prose(detail),
        }
    }

    pub(super) fn render(&self) -> Markup {
        html! {
            li {
                (status_icon(self.level))
                div {
                    p {
                        a href=(self.href) { strong { (self.title) } }
                        " " span .side { (self.side.label()) }
                    }
                    div .aside { (self.detail) }
                }
            }
        }
    }
}

impl From<Problem> for AttentionRow {
    fn from(problem: Problem) -> Self {
        let href = match problem.check {
            Check::Notification => "/customers",
            _ => "/hosts",
        };
        // The details of this check can begin with a customer ID.
        let begin = |details: &str| match problem.check == Check::Name {
            true => details.to_owned(),
            false => capitalized(details),
        };
        // A cause has the form "what: details", and only the first part fits into a title.
        let (title, detail) = match problem.cause.split_once(": ") {
            Some((what, details)) => (what, format!("{}. {}", begin(details), problem.remedy)),
            None => (problem.cause.as_str(), problem.remedy.clone()),
        };
        let title = capitalized(title);
        Self { detail: prose(&detail), ..Self::new(level(problem.severity), title, href, "") }
    }
}
