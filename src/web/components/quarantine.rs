//! Renders the list of quarantined mail, and the forms that release it.

use maud::{Markup, html};
use mxfleet_admin::Answer;
use mxfleet_admin::queue::{Conditions, FromHosts, QueueChanged, Selection};
use mxfleet_admin::trace::FleetTrace;
use mxfleet_base::smtp::{AllowRule, Quarantined};
use mxfleet_delivery::kept::{KeptRow, KeptSummary};
use mxfleet_state::settings::{self, Settings};
use mxfleet_util::duration::round_duration;
use serde::Deserialize;

use super::form::Field;
use super::layout::{Level, percent_encode, time};
use super::parts::{alert, incomplete_alert, number};
use super::table::Table;

/// The fields of a search in the quarantine, or of a form that releases one message.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct QuarantineForm {
    from: String,
    to: String,
    /// The queue ID of the message to release, and the `recipient` who gets it.
    id: String,
    recipient: String,
    allow: bool,
    /// The result of a release, which the redirect after the form sets.
    result: Option<Release>,
}

#[derive(Debug, Clone, Copy, Deserialize)]
enum Release {
    Released,
    Allowed,
    Unchanged,
}

/// The context of the page that shows the quarantine.
pub(crate) struct QuarantineContext<'a> {
    /// The URL path below which the visitor has the pages `/quarantine` and `/mail`.
    pub(crate) base: &'a str,
    pub(crate) may_release: bool,
    /// Whether the visitor may also release possible malware.
    pub(crate) is_operator: bool,
    pub(crate) settings: &'a Settings,
}

type QuarantinedRow<'a> = (&'a KeptRow, &'a Quarantined);

impl QuarantineForm {
    /// Returns the conditions of the search.
    pub(crate) fn search(&self) -> Conditions {
        let filled = |text: &str| Some(text.trim().to_owned()).filter(|text| !text.is_empty());
        let (from, to) = (filled(&self.from), filled(&self.to));
        Conditions { from, to, ..Conditions::quarantine() }
    }

    /// Returns the selection of the message to release.
    pub(crate) fn selection(&self) -> Selection {
        let to = Some(self.recipient.clone());
        let conditions = Conditions { to, ..Conditions::quarantine() };
        Selection { ids: vec![self.id.clone()], conditions, all: false, allow: self.allow }
    }

    /// Returns the URL that repeats the search after a release, and shows its result `done`.
    pub(crate) fn result_url(&self, base: &str, done: &FromHosts<QueueChanged>) -> String {
        let result = match (done.result.changed, self.allow) {
            (0, _) => Release::Unchanged,
            (_, false) => Release::Released,
            (_, true) => Release::Allowed,
        };
        let (from, to) = (percent_encode(&self.from), percent_encode(&self.to));
        format!("{base}/quarantine?from={from}&to={to}&result={result:?}")
    }

    /// Renders the search form, followed by the mail in `found` or by its error.
    pub(crate) fn render(
        &self,
        place: &QuarantineContext<'_>,
        found: &Answer<FromHosts<KeptSummary>>,
    ) -> Markup {
        let lifetime = place.settings.get(settings::queue::KEEP_FAILED);
        html! {
            @if let Some(result) = self.result { (result_alert(result)) }
            p .aside {
                "We have rejected this mail, so a real sender knows, and may have sent it again."
                @if let Some(time) = round_duration(lifetime) { " We keep it for up to " (time) "." }
                " Mail that we rejected before its text is only in the "
                a href={ (place.base) "/mail?result=rejected" } { "mail search" } "."
            }
            form .search .toolbar role="search" action={ (place.base) "/quarantine" } method="get" {
                (Field::new("from", "Sender or domain", &self.from).input())
                (Field::new("to", "Recipient or domain", &self.to).input())
                button .quiet { "Search" }
            }
            @match found {
                Ok(found) => { (incomplete_alert(&found.problems)) (self.list(place, &found.result)) }
                Err(error) => (alert(Level::Issue, &html! { (error.error) })),
            }
        }
    }

    fn list(&self, place: &QuarantineContext<'_>, kept: &KeptSummary) -> Markup {
        let rows = kept.first.iter().filter_map(|row| Some((row, row.quarantined.as_ref()?)));
        let mut table = Table::<QuarantinedRow<'_>>::new(
            "Quarantine",
            "No mail in the quarantine was found.",
        )
        .text_column("Message", |(row, about)| {
            let author = about.author.as_ref().map_or("no author", |author| author.as_str());
            html! {
                a href={ (place.base) "/mail/" (row.id) } { (author) }
                small { @if about.subject.is_empty() { "no subject" } @else { (about.subject) } }
            }
        })
        .column("Recipient", |(row, _)| html! { (row.to) small { (time(row.failed_at)) } })
        .text_column("Reason", reason);
        if place.may_release {
            table = table.actions(|row| self.buttons(place, row));
        }
        html! {
            (table.render_all(&rows.collect::<Vec<_>>()))
            @if kept.recipients > kept.first.len() as u64 {
                p .aside {
                    "These are " (kept.first.len()) " of " (number(kept.recipients))
                    ". Search for a sender or a recipient to find the others."
                }
            }
        }
    }

    fn buttons(&self, place: &QuarantineContext<'_>, (row, about): &QuarantinedRow<'_>) -> Markup {
        if about.may_be_malware && !place.is_operator {
            return html! { a href="/support" { "Ask support" } };
        }
        let fields =
            [("from", &self.from), ("to", &self.to), ("id", &row.id), ("recipient", &row.to)];
        let which = html! { span .unseen { " message " (row.id) " for " (row.to) } };
        html! {
            form action={ (place.base) "/quarantine" } method="post" {
                @for (name, value) in fields { input type="hidden" name=(name) value=(value); }
                button .quiet .small { "Release" @if about.may_be_malware { " possible malware" } (which) }
                @if let AllowRule::Sender(_) = about.allow {
                    " " button .quiet .small name="allow" value="true" { "Release and allow" (which) }
                }
            }
        }
    }
}

fn reason((row, about): &QuarantinedRow<'_>) -> Markup {
    html! {
        (row.reply)
        small {
            @if let Some(score) = about.score { (format!("Score {score:.1}. ")) }
            @if let Some(client) = row.client { "Sent by " (client) ". " }
            @match &about.allow {
                AllowRule::Sender(pattern) => { "A rule for " (pattern) " would allow it." }
                AllowRule::Impossible(why) => { "Its address cannot be allowed: " (why) "." }
            }
        }
    }
}

fn result_alert(result: Release) -> Markup {
    let (level, text) = match result {
        Release::Released => (Level::Good, "The message is released."),
        Release::Allowed => (Level::Good, "The message is released, and its sender is allowed."),
        Release::Unchanged => (
            Level::Reduced,
            "Nothing was released: somebody else is releasing it, or its domain was removed.",
        ),
    };
    alert(level, &html! { (text) })
}

/// Renders a link to the quarantine for a message that is rejected, or nothing for other messages.
pub(crate) fn quarantine_link(base: &str, found: &FleetTrace) -> Markup {
    let mut histories = found.histories.iter().map(|host| &host.row.history);
    html! {
        @if let Some(message) = histories.find(|history| history.is_rejected()) {
            @let from = if message.from.is_empty() { "<>" } else { &message.from };
            a .button .quiet href={ (base) "/quarantine?from=" (percent_encode(from)) } {
                "Find in the quarantine"
            }
        }
    }
}
