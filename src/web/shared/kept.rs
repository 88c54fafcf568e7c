//! The list of mail that has failed and is kept, and the forms that queue it again.

use std::collections::BTreeSet;

use axum::extract::{Query, Request};
use maud::{Markup, html};
use mxfleet_admin::pages::PageCall;
use mxfleet_admin::protocol::{ApiError, ErrorKind};
use mxfleet_admin::queue::{Conditions, FromHosts, QueueCall, Selection};
use mxfleet_admin::trace::FleetTrace;
use mxfleet_admin::{Answer, time};
use mxfleet_delivery::kept::{KeptRow, KeptSummary};
use mxfleet_state::settings;
use mxfleet_util::UnixTime;
use mxfleet_util::duration::round_duration;
use serde::Deserialize;

use super::{ErrorPage, PageResult, Visit, failures, results};
use crate::components::mail::{FAILURES_TAB, sender_label};
use crate::components::{
    Field, Level, Table, alert, empty_state, hidden_fields, incomplete_alert, number, pluralize,
    post_button, post_form, readable, reply, time as moment, url,
};

/// The values of `not_bounced`, with their labels.
const SENDERS: [(&str, &str); 2] = [("", "sent or not"), ("true", "not sent")];

/// The fields that select kept mail, in a search or in a form that delivers it.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct KeptForm {
    from: String,
    to: String,
    since: String,
    not_bounced: String,
    page: String,
    /// The queue ID of the only message to show, to which a report links.
    message: String,
    /// Whether to ask for the confirmation to deliver all mail of the search again.
    all: bool,
    /// The queue ID, if the button of one message was pressed, and the `recipient` of its row.
    id: String,
    recipient: String,
}

/// Returns the text of a field, unless it is empty.
pub(super) fn filled(text: &str) -> Option<String> {
    Some(text.trim().to_owned()).filter(|text| !text.is_empty())
}

/// Parses the time in the field `name`, unless it is empty.
pub(super) fn past(name: &str, text: &str) -> Answer<Option<UnixTime>> {
    let at = filled(text).map(|text| time::parse_past(&text)).transpose();
    at.map_err(|_| ApiError::invalid("Enter a date such as 2010-05-31.").for_field(name))
}

/// The mail that a search has found, or what is wrong with its fields.
pub(super) struct Found(pub(super) Answer<FromHosts<KeptSummary>>);

impl Found {
    /// Searches for kept mail. An error that no field has caused gets a page of its own.
    pub(super) async fn by(
        visit: &impl Visit,
        search: Answer<Conditions>,
    ) -> Result<Self, ErrorPage> {
        let find = async { visit.try_call(visit.queue_call(QueueCall::Kept(search?))).await };
        match find.await {
            Err(error) if error.kind != ErrorKind::Invalid => Err(visit.failed_read(&error)),
            found => Ok(Self(found)),
        }
    }

    pub(super) fn field<'a>(&'a self, name: &'a str, label: &'a str, value: &'a str) -> Field<'a> {
        let error = self.0.as_ref().err().and_then(|error| error.fields.get(name));
        Field::new(name, label, value).error(error.map(String::as_str))
    }

    /// Renders the `list` with one message, and a link with `label` to the whole list at `path`.
    pub(super) fn render_one(
        &self,
        path: &str,
        label: &str,
        list: impl FnOnce(&KeptSummary) -> Markup,
    ) -> Markup {
        let gone = "We no longer keep this message.";
        html! {
            (self.render(path, |kept| if kept.messages == 0 { empty_state(gone) } else { list(kept) }))
            p { a href=(path) { (label) } }
        }
    }

    /// Renders the `list` of this page, with links to the other pages of the search at `search`.
    pub(super) fn render(&self, search: &str, list: impl FnOnce(&KeptSummary) -> Markup) -> Markup {
        let FromHosts { result: kept, problems } = match &self.0 {
            Ok(found) => found,
            Err(error) => return alert(Level::Issue, &html! { (error.error) }),
        };
        let last = kept.skipped + kept.first.len() as u64;
        html! {
            (incomplete_alert(problems))
            (list(kept))
            @if kept.skipped > 0 || kept.next_page.is_some() {
                nav .pager aria-label="Pages of the list" {
                    p { (number(last.min(kept.skipped + 1))) " to " (number(last)) " of " (number(kept.recipients)) }
                    @if kept.skipped > 0 { a .button .quiet href=(search) { "First page" } }
                    @if let Some(page) = &kept.next_page {
                        a .button .quiet rel="next" href=(url(search, &[("page", page)])) { "Next" }
                    }
                }
            }
        }
    }
}

impl KeptForm {
    fn fields(&self) -> [(&str, &str); 5] {
        let Self { from, to, since, not_bounced, message, .. } = self;
        [
            ("from", from),
            ("to", to),
            ("since", since),
            ("not_bounced", not_bounced),
            ("message", message),
        ]
    }

    fn is_search(&self) -> bool {
        self.fields().iter().any(|(_, value)| !value.is_empty())
    }

    fn search(&self) -> Answer<Conditions> {
        Ok(Conditions {
            from: filled(&self.from),
            to: filled(&self.to),
            since: past("since", &self.since)?,
            not_bounced: self.not_bounced == "true",
            message: filled(&self.message),
            ..Conditions::kept()
        })
    }

    fn selection(&self) -> Answer<Selection> {
        // The button of a row needs none of the search that has found it.
        if let Some(id) = filled(&self.id) {
            let conditions = Conditions { to: filled(&self.recipient), ..Conditions::kept() };
            return Ok(Selection { ids: vec![id], conditions, ..Selection::default() });
        }
        let conditions = self.search()?;
        let as_listed = conditions.from.is_some() || conditions.to.is_some();
        Ok(Selection { conditions, as_listed, ..Selection::default() })
    }

    fn render(&self, visit: &impl Visit, path: &str, found: &Found) -> Markup {
        let lifetime = visit.settings().get(settings::queue::KEEP_FAILED);
        if !self.message.is_empty() {
            return found
                .render_one(path, "Open all failed mail", |kept| self.list(visit, path, kept));
        }
        html! {
            p .aside {
                "This mail could not be delivered."
                @if let Some(time) = round_duration(lifetime) {
                    " We keep it for up to " (time) ", or longer for an outage or a report by mail. \
                    If the server rejected it by mistake, fix that first, and then deliver it again."
                }
                " Senders that passed SPF or DKIM got a bounce, and may have sent it again."
            }
            form .search .toolbar role="search" action=(path) method="get" {
                (found.field("from", "Sender", &self.from).input())
                (found.field("to", "Recipient", &self.to).input())
                (found.field("since", "Failed since (UTC)", &self.since).input_of_type("datetime-local"))
                (found.field("not_bounced", "Bounce", &self.not_bounced).select(&SENDERS))
                button { "Search" }
            }
            (found.render(&url(path, &self.fields()), |kept| self.list(visit, path, kept)))
        }
    }

    fn list(&self, visit: &impl Visit, path: &str, kept: &KeptSummary) -> Markup {
        let none =
            if self.is_search() { "No failed mail matches." } else { "No failed mail is kept." };
        let mut table = Table::<KeptRow>::new("Failed mail", none)
            .column("Recipient", |row| {
                html! {
                    a href={ (visit.base()) "/mail/" (row.id) } { (readable(&row.to)) }
                    @if !row.is_known { small { "has not received mail lately" } }
                }
            })
            .column("Sender", |row| {
                html! {
                    (sender_label(&row.from))
                    small { @if row.bounced { "got a bounce" } @else { "was not notified" } }
                }
            })
            .column("Failed", |row| moment(row.failed_at))
            .text_column("Reason", |row| reply(&row.reply));
        if visit.may_deliver() {
            table = table.actions(|row| {
                let button = html! {
                    (hidden_fields(&[("recipient", &row.to), ("page", &self.page)]))
                    button .quiet .small name="id" value=(row.id) {
                        "Deliver again" span .unseen { " message " (row.id) " to " (row.to) }
                    }
                };
                post_button(path, &self.fields(), &button)
            });
        }
        html! {
            @if visit.may_deliver() && kept.messages > 1 {
                p {
                    a .button .quiet href=(url(&url(path, &self.fields()), &[("all", "true")])) {
                        "Deliver all " (number(kept.messages)) " again"
                    }
                }
            }
            (table.render_all(&kept.first))
        }
    }

    fn confirmation(&self, path: &str, found: &FromHosts<KeptSummary>) -> Markup {
        let KeptSummary { messages, recipients, .. } = found.result;
        let content = html! {
            (incomplete_alert(&found.problems))
            p {
                "We will try again to deliver " (pluralize(messages, "message"))
                @if recipients > messages { " (" (number(recipients)) " rows of the list)" }
                ", and any such mail that fails before you \
                confirm. This cannot be undone. If a sender has sent its message again after a \
                bounce, it arrives twice."
            }
            (hidden_fields(&self.fields()))
            div .actions {
                button { "Deliver again" }
                a .button .quiet href=(url(path, &self.fields())) { "Cancel" }
            }
        };
        post_form(Some("card"), path, &content)
    }
}

fn path(base: &str) -> String {
    format!("{base}/mail/failures")
}

/// Handles `GET /mail/failures`: lists the mail that has failed and is kept. A customer also sees
/// the failures that are no longer kept.
pub(super) async fn list<V: Visit>(visit: V, Query(form): Query<KeptForm>) -> PageResult {
    let search = form.search().map(|all| Conditions { page: filled(&form.page), ..all });
    let (found, path) = (Found::by(&visit, search).await?, path(visit.base()));
    let kept = found.0.as_ref().ok().filter(|kept| kept.result.messages > 0);
    if let Some(kept) = kept.filter(|_| form.all && visit.may_deliver()) {
        let title = format!("Deliver {} again?", pluralize(kept.result.messages, "message"));
        return Ok(visit.titled_page(&title, "/mail", &form.confirmation(&path, kept)));
    }
    let list = form.render(&visit, &path, &found);
    if !visit.is_customer() || form.is_search() {
        return Ok(visit.mail_page(FAILURES_TAB, &list));
    }
    let all = visit.caller().ask(PageCall::Failures).await;
    let all = all.map_err(|error| visit.failed_read(&error))?;
    Ok(visit.mail_page(FAILURES_TAB, &html! { (list) (failures::render(&all, kept.is_none())) }))
}

/// Handles `POST /mail/failures`: queues the selected kept mail again.
pub(super) async fn requeue<V: Visit>(visit: V, request: Request) -> PageResult {
    let form: KeptForm = visit.parse_form(request).await?;
    let retry =
        async { visit.try_call(visit.queue_call(QueueCall::Retry(form.selection()?))).await };
    let done = retry.await.map_err(|error| visit.failed_change(&error))?;
    let back = url(&url(&path(visit.base()), &form.fields()), &[("page", &form.page)]);
    Ok(results::queued("queued again", &done).redirect(&back))
}

/// Renders a link to the kept mail of the recipient `address`, or nothing if there is no such mail.
pub(crate) fn kept_mail_link(address: &str, kept: &KeptSummary) -> Markup {
    html! {
        @if kept.messages > 0 {
            a .button .quiet href=(url(&path(""), &[("to", address)])) {
                (pluralize(kept.messages, "failed message"))
            }
        }
    }
}

/// Renders the "Deliver again" button for a message that has failed. If the
/// message is no longer kept, pressing the button shows why.
pub(super) fn deliver_again_button(base: &str, id: &str, found: &FleetTrace) -> Markup {
    let recipients = found.histories.iter().flat_map(|host| &host.row.history.recipients);
    let (failed, others): (Vec<_>, Vec<_>) = recipients.partition(|to| to.status.is_failure());
    // After a transfer, one host has recorded the failure, and another one what followed.
    let has_ended =
        |address: &str| others.iter().any(|to| to.address == address && to.status.is_final());
    let failed = failed.iter().map(|to| to.address.as_str()).filter(|to| !has_ended(to));
    let count = BTreeSet::from_iter(failed).len() as u64;
    let button = html! {
        button .quiet name="id" value=(id) {
            "Deliver again" @if count > 1 { " to " (pluralize(count, "recipient")) }
        }
    };
    html! { @if count > 0 { (post_button(&path(base), &[], &button)) } }
}
