//! Renders the list of kept mail, and the forms that queue it again.

use maud::{Markup, html};
use mxfleet_admin::protocol::ApiError;
use mxfleet_admin::queue::{Conditions, FromHosts, QueueChanged, Selection};
use mxfleet_admin::trace::{FleetTrace, is_queue_id};
use mxfleet_admin::{Answer, time};
use mxfleet_delivery::kept::{KeptRow, KeptSummary};
use mxfleet_state::settings::{self, Settings};
use mxfleet_util::duration::round_duration;
use serde::Deserialize;

use super::form::Field;
use super::layout::{Level, percent_encode, time as moment};
use super::mail::sender_label;
use super::parts::{alert, card, incomplete_alert, number, pluralize};
use super::table::Table;

/// The values of `not_bounced`, with their labels.
const SENDERS: [(&str, &str); 2] = [("false", "Any"), ("true", "Not notified")];

/// The fields that select kept mail, in a search or in a form that delivers it.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct KeptForm {
    to: String,
    since: String,
    not_bounced: bool,
    /// The queue ID, if the button of one message was pressed, and the `recipient` of its row.
    id: String,
    recipient: String,
    /// The new queue ID, if one message was queued again.
    new_id: String,
    /// The number of messages that were queued again. The redirect after a submitted form sets this
    /// field.
    queued: Option<u64>,
    /// Whether the submitted form may have failed to queue some of the selected mail.
    partly: bool,
}

/// The context of the page that shows a list of kept mail.
pub(crate) struct KeptListContext<'a> {
    /// The URL path of the mail search. The list of kept mail is at `{mail}/failures`.
    pub(crate) mail: &'a str,
    /// Whether the visitor may queue kept mail again.
    pub(crate) may_deliver: bool,
    pub(crate) settings: &'a Settings,
}

impl KeptForm {
    /// Converts the form into a selection of the kept mail.
    pub(crate) fn selection(&self) -> Answer<Selection> {
        let filled = |text: &str| Some(text.trim().to_owned()).filter(|text| !text.is_empty());
        let to = filled(&self.recipient).or_else(|| filled(&self.to));
        let mut conditions = Conditions { to, ..Conditions::kept() };
        // The button of a row needs none of the search that has found it.
        if self.id.is_empty() {
            let since = filled(&self.since).map(|text| time::parse_past(&text)).transpose();
            conditions.since = since.map_err(ApiError::invalid)?;
            conditions.not_bounced = self.not_bounced;
        }
        Ok(Selection { ids: Vec::from_iter(filled(&self.id)), conditions, ..Selection::default() })
    }

    /// Returns the URL to redirect to after the form was submitted, which shows the result `done`.
    pub(crate) fn result_url(&self, mail: &str, done: &FromHosts<QueueChanged>) -> String {
        let QueueChanged { changed, unchanged, busy, ref new_ids, .. } = done.result;
        let partly = unchanged + busy > 0 || !done.problems.is_empty();
        let (to, since) = (percent_encode(&self.to), percent_encode(&self.since));
        let search = format!("to={to}&since={since}&not_bounced={}", self.not_bounced);
        let new_id = new_ids.values().next().filter(|_| changed == 1);
        let new_id = new_id.map(|id| format!("&new_id={}", percent_encode(id))).unwrap_or_default();
        format!("{mail}/failures?{search}{new_id}&queued={changed}&partly={partly}")
    }

    /// Renders the search form, followed by the kept mail in `found` or by its error.
    pub(crate) fn render(
        &self,
        place: &KeptListContext<'_>,
        found: &Answer<FromHosts<KeptSummary>>,
    ) -> Markup {
        let path = format!("{}/failures", place.mail);
        let lifetime = place.settings.get(settings::queue::KEEP_FAILED);
        html! {
            @if let Some(count) = self.queued { (self.result_alert(place.mail, count)) }
            p .aside {
                "Senders that pass SPF or DKIM get a bounce, and may have sent their mail again. \
                 Others are not notified, because a bounce would usually go to a stranger."
                @if let Some(time) = round_duration(lifetime) {
                    " We keep failed mail for up to " (time) ", and longer if it expires during an \
                     outage. If it was rejected by mistake, repair the server first, and then \
                     deliver the mail again."
                }
            }
            form .search .toolbar role="search" action=(path) method="get" {
                (Field::new("to", "Recipient or domain", &self.to).input())
                (Field::new("since", "Failed since (UTC)", &self.since).input_of_type("datetime-local"))
                (Field::new("not_bounced", "Sender", &self.not_bounced.to_string()).select(&SENDERS))
                button .quiet { "Search" }
            }
            @match found {
                Ok(found) => {
                    (incomplete_alert(&found.problems))
                    (card("Kept mail", &self.list(place, &path, &found.result)))
                }
                Err(error) => (alert(Level::Issue, &html! { (error.error) })),
            }
        }
    }

    fn result_alert(&self, mail: &str, count: u64) -> Markup {
        let words = html! {
            "Queued again: " (pluralize(count, "message"))
            @if is_queue_id(&self.new_id) {
                ", as " a href={ (mail) "/" (self.new_id) } { (self.new_id) }
            }
            ". Mail that fails again returns to this list."
            @if self.partly {
                " Some mail may not be queued: a host was busy or did not answer, a domain was \
                 removed, or the mail has failed several times and must wait. Try again later."
            }
        };
        alert(if self.partly { Level::Reduced } else { Level::Good }, &words)
    }

    fn list(&self, place: &KeptListContext<'_>, path: &str, kept: &KeptSummary) -> Markup {
        let form = |button: Markup| {
            html! {
                form action=(path) method="post" {
                    input type="hidden" name="to" value=(self.to);
                    input type="hidden" name="since" value=(self.since);
                    input type="hidden" name="not_bounced" value=(self.not_bounced);
                    (button)
                }
            }
        };
        let mut table = Table::<KeptRow>::new("Kept messages", "No kept mail was found.")
            .column("Recipient", |row| {
                html! {
                    a href={ (place.mail) "/" (row.id) } { (row.to) }
                    @if !row.is_known { small { "no recent delivery" } }
                }
            })
            .column("Sender", |row| {
                html! {
                    (sender_label(&row.from))
                    small { @if row.bounced { "got a bounce" } @else { "not notified" } }
                }
            })
            .column("Failed", |row| moment(row.failed_at))
            .text_column("Reply", |row| html! { (row.reply) });
        if place.may_deliver {
            table = table.actions(|row| {
                form(html! {
                    input type="hidden" name="recipient" value=(row.to);
                    button .quiet .small name="id" value=(row.id) {
                        "Deliver again" span .unseen { " message " (row.id) " to " (row.to) }
                    }
                })
            });
        }
        html! {
            @if place.may_deliver && kept.messages > 1 {
                div .actions {
                    (form(html! { button { "Deliver again: all " (number(kept.messages)) } }))
                }
            }
            (table.render_all(&kept.first))
            @if kept.recipients > kept.first.len() as u64 {
                p .aside {
                    "These are " (kept.first.len()) " of " (number(kept.recipients)) " failures: \
                     first the newest for addresses that have received mail before."
                }
            }
        }
    }
}

/// Renders a link to the kept mail of the recipient `address`, or nothing if there is no such mail.
pub(crate) fn kept_mail_link(mail: &str, address: &str, kept: &KeptSummary) -> Markup {
    html! {
        @if kept.messages > 0 {
            a href={ (mail) "/failures?to=" (percent_encode(address)) } {
                "Deliver again: " (pluralize(kept.messages, "kept message"))
            }
        }
    }
}

/// Renders the "Deliver again" button for a message that has failed. If the message
/// is no longer kept, pressing the button shows why.
pub(crate) fn deliver_again_button(mail: &str, found: &FleetTrace) -> Markup {
    let mut histories = found.histories.iter().map(|host| &host.row.history);
    let failed = histories.find(|it| it.recipients.iter().any(|to| to.status.is_failure()));
    html! {
        @if let Some(message) = failed {
            form action={ (mail) "/failures" } method="post" {
                button .quiet name="id" value=(message.id) { "Deliver again" }
            }
        }
    }
}
