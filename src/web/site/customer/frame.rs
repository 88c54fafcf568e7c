//! The layout that all customer pages share: navigation, alerts and footer. This module does no
//! I/O.

use maud::{Markup, html};
use mxfleet_admin::permission::Permission;
use mxfleet_state::settings;
use serde::Deserialize;

use super::super::board::StatusBoard;
use super::super::support;
use super::Login;
use crate::components::{Level, PageLayout, Width, alert, time};

/// The navigation entries, each with its path below the login link, its label, and the permission
/// that is needed to see it.
const NAVIGATION: [(&str, &str, Permission); 6] = [
    ("", "Domains", Permission::Read),
    ("/mail", "Mail", Permission::Inspect),
    ("/quarantine", "Quarantine", Permission::Inspect),
    ("/blacklist", "Blacklist", Permission::Inspect),
    ("/options", "Options", Permission::Read),
    ("/setup", "Setup", Permission::Read),
];

/// The confirmation to show after a form. The URL carries only its code, so that a crafted link
/// cannot put arbitrary text on a page.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Confirmation {
    Delivering,
    Announced,
    Resumed,
    Lifetime,
    Sender,
    Unblocked,
}

impl Confirmation {
    /// Returns the code of this confirmation for the `done` parameter of a URL.
    pub(super) fn code(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    pub(super) fn message(self) -> &'static str {
        match self {
            Self::Delivering => "The delivery of your queued mail has started.",
            Self::Announced => "The maintenance is announced.",
            Self::Resumed => "The maintenance is over, and your mail is being delivered.",
            Self::Lifetime => "The queue lifetime is saved.",
            Self::Sender => "The rules for senders are saved.",
            Self::Unblocked => "The recipient is not blacklisted, and can receive mail again.",
        }
    }
}

/// The layout around the content of a customer page.
pub(super) struct Frame<'a> {
    pub(super) board: &'a StatusBoard,
    pub(super) login: &'a Login,
    pub(super) title: &'a str,
    /// The path of the page's entry in [`NAVIGATION`], which is marked as current.
    pub(super) place: &'a str,
    pub(super) done: Option<Confirmation>,
}

impl Frame<'_> {
    /// Renders the complete page. Alerts that apply to all customer pages appear between `head` and
    /// `content`.
    pub(super) fn render(&self, head: &Markup, content: &Markup) -> Markup {
        let Self { board, login, title, place, done } = *self;
        let path = &login.path;
        let pages = NAVIGATION.into_iter().filter(|(_, _, needed)| login.has(*needed));
        let paths: Vec<_> =
            pages.map(|(page, label, _)| (format!("{path}{page}"), label)).collect();
        let navigation = paths.iter().map(|(path, label)| (&**path, *label));
        let navigation: Vec<_> = navigation.chain([(support::PAGE_PATH, "Support")]).collect();
        let shell = PageLayout {
            service: &board.title,
            title,
            place: &format!("{path}{place}"),
            navigation: &navigation,
            width: Width::Medium,
            account: html! {
                form .account action={ (path) "/end" } method="post" {
                    button .quiet .small { "Revoke this link" }
                }
            },
            head: html! {},
            footer: html! {
                p { "Anyone with this link can see these pages until " (time(login.link_ends_at)) "." }
                p { "Served by " (board.snapshot.from) ". " a href="/" { "Service status" } }
            },
        };
        shell.render(&html! {
            (head)
            @if let Some(done) = done { (alert(Level::Good, &html! { (done.message()) })) }
            @if login.identity.is_suspended() { (suspension_alert(login)) }
            @if let Some(stale) = board.staleness_note() {
                (alert(Level::Reduced, &html! {
                    "This server cannot reach most other servers. This page was " strong { (stale) }
                    ", and nothing can be changed at the moment."
                }))
            }
            (content)
        })
    }
}

fn suspension_alert(login: &Login) -> Markup {
    let text = html! {
        strong { "Your service is suspended. " }
        "We defer new mail for your domains: senders keep it and try again. Mail that is already \
         queued here is still delivered. You cannot change anything. "
        @match login.public.settings().get(settings::service::ADDRESS) {
            Some(address) => { "Please contact " a href={ "mailto:" (address) } { (address) } "." }
            None => { "Please contact " a href=(support::PAGE_PATH) { "support" } "." }
        }
    };
    alert(Level::Issue, &text)
}
