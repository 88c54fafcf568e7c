//! The layout that all public pages share.

use maud::{Markup, html};

use crate::components::{Field, PageLayout, Width};

/// The title and navigation state of a page of the public site.
pub(super) struct Page<'a> {
    /// The name of the service, which appears in the page header and the window title.
    pub(super) service: &'a str,
    /// The title of the page, which precedes the service's name in `<title>`.
    pub(super) title: &'a str,
    /// The path of the navigation entry to mark as the current page.
    pub(super) place: &'a str,
}

/// The entries of the public site's navigation bar, as pairs of path and label.
const NAVIGATION: &[(&str, &str)] = &[
    ("/", "Status"),
    ("/history", "History"),
    ("/help/mx", "MX records"),
    ("/tools/mx", "Test"),
    ("/customer", "Customer page"),
    ("/support", "Support"),
];

impl Page<'_> {
    /// Renders the complete HTML document, with `content` as its main part.
    pub(super) fn render(&self, content: &Markup) -> Markup {
        let shell = PageLayout {
            service: self.service,
            home: "/",
            title: self.title,
            place: self.place,
            navigation: NAVIGATION,
            width: Width::Text,
            account: html! {},
            head: html! {
                link rel="alternate" type="application/atom+xml" href="/feed.atom"
                    title={ (self.service) ": notices" };
            },
            footer: html! {
                nav aria-label="For machines" {
                    a href="/feed.atom" { "Atom feed" }
                    a href="/api/v1/status" { "JSON" }
                    a href="/badge.svg" { "Badge" }
                }
            },
        };
        shell.render(content)
    }
}

/// Renders the form that asks for a customer's domain. `error` states what is wrong with the
/// submitted `domain`. `code` is its proof of ownership, if the visitor has one.
pub(super) fn domain_form(
    action: &str,
    button: &str,
    (domain, code): (&str, &str),
    error: Option<&str>,
) -> Markup {
    html! {
        div .card {
            form action=(action) method="get" {
                (Field::new("domain", "Your domain", domain).error(error).input())
                @if !code.is_empty() { input type="hidden" name="code" value=(code); }
                button { (button) }
            }
        }
    }
}
