//! The list of quarantined mail, and the forms that release it.

use std::collections::BTreeMap;

use axum::extract::{Query, Request};
use maud::{Markup, html};
use mxfleet_admin::Answer;
use mxfleet_admin::protocol::ErrorKind;
use mxfleet_admin::queue::{Conditions, FromHosts, QueueCall, QueueChanged, Selection};
use mxfleet_admin::trace::FleetTrace;
use mxfleet_base::smtp::{AllowRule, Quarantined};
use mxfleet_delivery::kept::{KeptRow, KeptSummary};
use mxfleet_reports::trace::TraceStatus;
use mxfleet_state::settings;
use mxfleet_util::duration::{DAY, round_duration};
use serde::Deserialize;

use super::kept::{Found, filled, past};
use super::{PageResult, Visit, results};
use crate::components::{
    Flash, Level, Table, hidden_fields, pluralize, post_button, post_form, readable, reply, time,
    url,
};

/// The start of the name of a row's check box, which goes on with the queue ID, a space and the
/// recipient.
const CHOSEN: &str = "m-";

/// The fields of a search in the quarantine, or of a form that releases mail.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct QuarantineForm {
    from: String,
    to: String,
    subject: String,
    day: String,
    /// The start and the end of the `day` in the reader's time zone, if the script has sent them.
    since: String,
    until: String,
    page: String,
    /// The queue ID of the only message to show, to which a report links.
    message: String,
    /// The queue ID of one message to release, and the `recipient` who gets it.
    id: String,
    recipient: String,
    allow: String,
    /// All other fields, among which are the check boxes.
    #[serde(flatten)]
    boxes: BTreeMap<String, String>,
}

type Row<'a> = (&'a KeptRow, &'a Quarantined);

fn rows(kept: &KeptSummary) -> impl Iterator<Item = Row<'_>> {
    kept.first.iter().filter_map(|row| Some((row, row.quarantined.as_ref()?)))
}

fn box_name(row: &KeptRow) -> String {
    format!("{CHOSEN}{} {}", row.id, row.to)
}

fn path(visit: &impl Visit) -> String {
    format!("{}/quarantine", visit.base())
}

impl QuarantineForm {
    /// Returns the fields of the search, and then its page.
    fn fields(&self) -> [(&str, &str); 8] {
        [
            ("from", &self.from),
            ("to", &self.to),
            ("subject", &self.subject),
            ("day", &self.day),
            ("since", &self.since),
            ("until", &self.until),
            ("message", &self.message),
            ("page", &self.page),
        ]
    }

    fn search(&self) -> Answer<Conditions> {
        let in_utc = past("day", &self.day)?;
        Ok(Conditions {
            from: filled(&self.from),
            to: filled(&self.to),
            subject: filled(&self.subject),
            since: past("day", &self.since)?.or(in_utc),
            until: past("day", &self.until)?.or(in_utc.map(|start| start + DAY)),
            page: filled(&self.page),
            message: filled(&self.message),
            ..Conditions::quarantine()
        })
    }

    /// Returns the queue IDs of the messages to release, by their recipients.
    fn chosen(&self) -> BTreeMap<&str, Vec<String>> {
        let boxes = self.boxes.keys().filter_map(|name| name.strip_prefix(CHOSEN)?.split_once(' '));
        let one = (!self.id.is_empty()).then_some((self.id.as_str(), self.recipient.as_str()));
        let mut chosen = BTreeMap::<_, Vec<_>>::new();
        for (id, recipient) in boxes.chain(one) {
            chosen.entry(recipient).or_default().push(id.to_owned());
        }
        chosen
    }

    fn render(&self, visit: &impl Visit, found: &Found) -> Markup {
        let (path, [search @ .., _]) = (path(visit), self.fields());
        let lifetime = visit.settings().get(settings::queue::KEEP_FAILED);
        if !self.message.is_empty() {
            return found
                .render_one(&path, "Open the whole quarantine", |kept| self.list(visit, kept));
        }
        html! {
            p .aside {
                "We rejected this mail as spam or malware, or because of a rule. A real sender got \
                a bounce, and may have sent it again."
                @if let Some(time) = round_duration(lifetime) { " We keep it for up to " (time) ", or longer for a report by mail." }
                " Mail that we turned away before it was sent to us, as for an unknown recipient, \
                is only in the " a href={ (visit.base()) "/mail?result=rejected" } { "mail search" } "."
            }
            form .search .toolbar role="search" action=(path) method="get" {
                (found.field("from", "Sender", &self.from).input())
                (found.field("to", "Recipient", &self.to).input())
                (found.field("subject", "Subject", &self.subject).input())
                (found.field("day", "Day (UTC)", &self.day).input_of_type("date"))
                button { "Search" }
            }
            (found.render(&url(&path, &search), |kept| self.list(visit, kept)))
        }
    }

    fn list(&self, visit: &impl Visit, kept: &KeptSummary) -> Markup {
        let is_search = self.fields().iter().any(|(_, value)| !value.is_empty());
        let none =
            if is_search { "No quarantined mail matches." } else { "The quarantine is empty." };
        // Possible malware is released only by its own button, which says so.
        let is_choice = |(_, about): &Row<'_>| visit.may_deliver() && !about.may_be_malware;
        let has_boxes = rows(kept).filter(is_choice).count() > 1;
        let mut table = table(visit.base(), none, |row| has_boxes && is_choice(row));
        if visit.may_deliver() {
            table = table.actions(|row| self.buttons(visit, row));
        }
        html! {
            @if has_boxes {
                form #chosen .actions action=(path(visit)) method="get" {
                    (hidden_fields(&self.fields()))
                    button .quiet type="button" hidden data-check-all { "Select all" }
                    button .quiet name="review" value="yes" { "Release selected" }
                }
            }
            (table.render_all(&Vec::from_iter(rows(kept))))
        }
    }

    fn buttons(&self, visit: &impl Visit, (row, about): &Row<'_>) -> Markup {
        if about.may_be_malware && visit.is_customer() {
            return html! { a href={ (visit.base()) "/support" } { "Ask support" } };
        }
        let which = html! { span .unseen { " message " (row.id) " for " (row.to) } };
        let buttons = html! {
            (hidden_fields(&[("id", &row.id), ("recipient", &row.to)]))
            @if about.may_be_malware {
                button .quiet .small .danger name="review" value="yes" formmethod="get" {
                    "Release possible malware" (which)
                }
            } @else { button .quiet .small { "Release" (which) } }
            @if let AllowRule::Sender(_) = about.allow {
                " " button .quiet .small name="allow" value="true" { "Release and allow sender" (which) }
            }
        };
        post_button(&path(visit), &self.fields(), &buttons)
    }

    /// Renders the page that asks before the chosen mail is released, with its title.
    fn review(&self, visit: &impl Visit, kept: &KeptSummary) -> (String, Markup) {
        let chosen = self.chosen();
        let is_chosen =
            |(row, _): &Row<'_>| chosen.get(&*row.to).is_some_and(|ids| ids.contains(&row.id));
        let rows = Vec::from_iter(rows(kept).filter(is_chosen));
        let gone = (chosen.values().flatten().count().saturating_sub(rows.len())) as u64;
        let is_malware = rows.iter().any(|(_, about)| about.may_be_malware);
        let content = html! {
            p { "Released mail is delivered without another check, and cannot be called back." }
            @if gone > 0 {
                p .error { "The list has changed: " (pluralize(gone, "message")) " that you chose will not be released." }
            }
            (table(visit.base(), "No message is selected.", |_| false).render_all(&rows))
            (hidden_fields(&self.fields()))
            @for (row, _) in &rows { (hidden_fields(&[(&box_name(row), "yes")])) }
            div .actions {
                @if !rows.is_empty() { button .danger[is_malware] { "Release" } }
                a .button .quiet href=(url(&path(visit), &self.fields())) { "Cancel" }
            }
        };
        let title = format!("Release {}?", pluralize(rows.len() as u64, "message"));
        (title, post_form(Some("card wide-form"), &path(visit), &content))
    }
}

fn table<'a>(
    base: &'a str,
    none: &'a str,
    has_box: impl Fn(&Row<'_>) -> bool + 'a,
) -> Table<'a, Row<'a>> {
    Table::<Row<'_>>::new("Quarantine", none)
        .text_column("Message", move |all @ (row, about)| {
            let author = about.author.as_ref().map_or("no author", |author| author.as_str());
            html! {
                @if has_box(all) {
                    input type="checkbox" form="chosen" name=(box_name(row)) value="yes"
                        aria-label={ "Select message " (row.id) " for " (row.to) };
                }
                a href={ (base) "/mail/" (row.id) } { (author) }
                small { @if about.subject.is_empty() { "no subject" } @else { (about.subject) } }
            }
        })
        .column(
            "Recipient",
            |(row, _)| html! { (readable(&row.to)) small { (time(row.failed_at)) } },
        )
        .text_column("Reason", reason)
}

fn reason((row, about): &Row<'_>) -> Markup {
    html! {
        (reply(&row.reply))
        small {
            @if let Some(score) = about.score { (format!("Spam score {score:.1}. ")) }
            @if let Some(client) = row.client { "Sent from " (client) ". " }
            @match &about.allow {
                AllowRule::Sender(pattern) => { "Allowing " (pattern) " lets its next mail through." }
                AllowRule::Impossible(why) => { "Its sender cannot be allowed: " (why) "." }
            }
        }
    }
}

/// Handles `GET /quarantine`: lists the mail that was rejected after its text, or asks whether to
/// release the chosen messages.
pub(super) async fn list<V: Visit>(visit: V, Query(form): Query<QuarantineForm>) -> PageResult {
    let found = Found::by(&visit, form.search()).await?;
    let (title, content) = match &found.0 {
        Ok(kept) if form.boxes.contains_key("review") && visit.may_deliver() => {
            form.review(&visit, &kept.result)
        }
        Ok(_) | Err(_) => ("Quarantine".to_owned(), form.render(&visit, &found)),
    };
    Ok(visit.titled_page(&title, "/quarantine", &content))
}

/// Handles `POST /quarantine`: releases the chosen messages, each only for the recipient of its row.
pub(super) async fn release<V: Visit>(visit: V, request: Request) -> PageResult {
    let form: QuarantineForm = visit.parse_form(request).await?;
    let (chosen, allow) = (form.chosen(), form.allow == "true");
    let mut done = FromHosts { result: QueueChanged::default(), problems: Vec::new() };
    for (recipient, ids) in &chosen {
        let conditions =
            Conditions { to: Some((*recipient).to_owned()), ..Conditions::quarantine() };
        let which = Selection { ids: ids.clone(), conditions, allow, ..Selection::default() };
        match visit.try_call(visit.queue_call(QueueCall::Retry(which))).await {
            Ok(FromHosts { result, problems }) => {
                done.result.add(result);
                done.problems.extend(problems);
            }
            Err(error) if chosen.len() == 1 || error.kind == ErrorKind::Forbidden => {
                return Err(visit.failed_change(&error));
            }
            Err(error) => done.problems.push(format!("the mail to {recipient} stays: {error}")),
        }
    }
    let (result, flash) = match (done.result.changed, allow) {
        (0, _) => ("Unchanged", results::queued("released", &done)),
        (_, false) => ("Released", results::queued("released", &done)),
        (_, true) => {
            let allowed = Flash::new(Level::Good, "Mail from this sender is allowed from now on.");
            ("Allowed", results::queued("released", &done).and(allowed))
        }
    };
    // The word is for clients that keep no cookies. The page does not rely on it.
    Ok(flash.redirect(&url(&url(&path(&visit), &form.fields()), &[("result", result)])))
}

/// Renders a link to the quarantine for a message that is rejected, or nothing for other messages.
pub(super) fn quarantine_link(visit: &impl Visit, found: &FleetTrace) -> Markup {
    let mut histories = found.histories.iter().map(|host| &host.row.history);
    let mut recipients = histories.clone().flat_map(|history| &history.recipients);
    let is_released = recipients.all(|to| to.status == TraceStatus::Requeued);
    html! {
        @if let Some(message) = histories.find(|history| history.is_rejected() && !is_released) {
            @let from = if message.from.is_empty() { "<>" } else { &message.from };
            a .button .quiet href=(url(&path(visit), &[("from", from)])) { "Find in the quarantine" }
        }
    }
}
