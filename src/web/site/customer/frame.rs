//! The layout that all customer pages share: navigation, alerts and footer. This module does no
//! I/O.

use maud::{Markup, html};
use mxfleet_admin::permission::Permission;
use mxfleet_state::settings;

use super::super::board::StatusBoard;
use super::super::support;
use super::Login;
use crate::components::{Flash, Level, PageLayout, Width, alert, time};

/// The navigation entries, each with its path below the login link, its label, and the permission
/// that is needed to see it.
const NAVIGATION: [(&str, &str, Permission); 7] = [
    ("", "Domains", Permission::Read),
    ("/mail", "Mail", Permission::Inspect),
    ("/quarantine", "Quarantine", Permission::Inspect),
    ("/blacklist", "Blacklist", Permission::Inspect),
    ("/options", "Options", Permission::Read),
    ("/setup", "Setup", Permission::Read),
    (support::PAGE_PATH, "Support", Permission::Read),
];

/// The layout around the content of a customer page.
pub(super) struct Frame<'a> {
    pub(super) board: &'a StatusBoard,
    pub(super) login: &'a Login,
    pub(super) title: &'a str,
    /// The path of the page's entry in [`NAVIGATION`], which is marked as current.
    pub(super) place: &'a str,
    pub(super) flash: &'a Flash,
}

impl Frame<'_> {
    /// Renders the complete page. Alerts that apply to all customer pages appear between `head` and
    /// `content`.
    pub(super) fn render(&self, head: &Markup, content: &Markup) -> Markup {
        let Self { board, login, title, place, flash } = *self;
        let path = &login.path;
        let pages = NAVIGATION.into_iter().filter(|(_, _, needed)| login.has(*needed));
        let paths: Vec<_> =
            pages.map(|(page, label, _)| (format!("{path}{page}"), label)).collect();
        let navigation = Vec::from_iter(paths.iter().map(|(path, label)| (&**path, *label)));
        let shell = PageLayout {
            service: &board.title,
            home: path,
            title,
            place: &format!("{path}{place}"),
            navigation: &navigation,
            width: Width::Medium,
            account: html! {},
            head: html! {},
            footer: html! {
                p {
                    "Anyone with this link can see these pages until " (time(login.link_ends_at))
                    ". " a href={ (path) "/end" } { "Revoke this link" }
                }
                p { "Served by " (board.snapshot.from) ". " a href="/" { "Service status" } }
            },
        };
        shell.render(&html! {
            (flash.render(path))
            (head)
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
            None => { "Please contact " a href={ (login.path) (support::PAGE_PATH) } { "support" } "." }
        }
    };
    alert(Level::Issue, &text)
}
