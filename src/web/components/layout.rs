//! The page frame and the formatting helpers that all pages share. The templates escape all text.

use maud::{DOCTYPE, Markup, html};
use mxfleet_base::system::clock::unix_time;
use mxfleet_util::UnixTime;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};

use super::assets::VERSION;
use super::time_format::{format_exact_time, format_time, rfc3339};

/// How often the script fetches the part of a page that shows work in progress.
const REFRESH_SECONDS: u32 = 5;
/// How often such a page is loaded again without the script, which loses the reader's place.
const RELOAD_SECONDS: u32 = 30;
/// Shows that a page has such a part. Outside text is escaped, so it cannot contain this.
const LIVE_MARK: &str = " data-seconds=\"";

/// The severity of a status, which determines its color and icon.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Level {
    Good,
    /// Announced work is in progress.
    Planned,
    /// Something is degraded, but mail is delivered.
    Reduced,
    /// Something has failed and needs attention.
    Issue,
}

/// How wide the content of a page may be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Width {
    /// The content is narrow enough for running text to be easy to read.
    Text,
    /// The content is wide enough for the tables and graphs of a customer page.
    Medium,
    /// The content fills the width of the screen.
    Full,
}

/// The frame around the content of a page: HTML head, navigation and footer.
pub(crate) struct PageLayout<'a> {
    /// The name of the service, which appears in the page header and the window title.
    pub(crate) service: &'a str,
    /// The URL path to which the name of the service leads.
    pub(crate) home: &'a str,
    /// The title of the page, which precedes the service's name in `<title>`.
    pub(crate) title: &'a str,
    /// The path of the navigation entry to mark as the current page.
    pub(crate) place: &'a str,
    /// The navigation entries, as pairs of path and label.
    pub(crate) navigation: &'a [(&'a str, &'a str)],
    pub(crate) width: Width,
    /// The markup after the navigation that shows who is logged in.
    pub(crate) account: Markup,
    /// Additional elements for the HTML `<head>`.
    pub(crate) head: Markup,
    pub(crate) footer: Markup,
}

impl PageLayout<'_> {
    /// Renders the complete HTML document, with `content` as its main part.
    pub(crate) fn render(&self, content: &Markup) -> Markup {
        let width = match self.width {
            Width::Text => "text",
            Width::Medium => "medium",
            Width::Full => "full",
        };
        html! {
            (DOCTYPE)
            html lang="en" {
                head {
                    meta charset="utf-8";
                    meta name="viewport" content="width=device-width, initial-scale=1";
                    meta name="color-scheme" content="light dark";
                    title { (self.title) " – " (self.service) }
                    link rel="stylesheet" href={ "/style.css?v=" (*VERSION) };
                    script defer src={ "/page.js?v=" (*VERSION) } {}
                    link rel="icon" href="/logo";
                    @if content.0.contains(LIVE_MARK) {
                        noscript { meta http-equiv="refresh" content=(RELOAD_SECONDS); }
                    }
                    (self.head)
                }
                body data-width=(width) {
                    a .skip href="#content" { "Skip to the content" }
                    header .top {
                        a .service href=(self.home) { img src="/logo" alt=""; (self.service) }
                        nav aria-label="Pages" {
                            @for (path, word) in self.navigation {
                                a href=(path) aria-current=[self.aria_current(path)] { (word) }
                            }
                        }
                        (self.account)
                    }
                    main #content { (content) }
                    footer {
                        p #times { "Times are in UTC. " button .link type="button" hidden {} }
                        (self.footer)
                    }
                }
            }
        }
    }

    fn aria_current(&self, path: &str) -> Option<&'static str> {
        (path == self.place).then_some("page")
    }
}

/// Percent-encodes `text` for use as a value in the query string of a URL.
pub(crate) fn percent_encode(text: &str) -> String {
    /// All but the unreserved characters (RFC 3986 section 2.3) and `@`, which keeps addresses
    /// readable.
    const ENCODED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'@');
    utf8_percent_encode(text, ENCODED).to_string()
}

/// Renders `at` as a `<time>` element, to the minute.
pub(crate) fn time(at: UnixTime) -> Markup {
    html! { time datetime=(rfc3339(at)) { (format_time(at)) } }
}

/// Renders `at` as a `<time>` element, to the second.
pub(crate) fn exact_time(at: UnixTime) -> Markup {
    html! { time datetime=(rfc3339(at)) { (format_exact_time(at)) } }
}

/// Renders an RFC 3339 time from the admin API as a `<time>` element. Text that cannot be parsed is
/// shown unchanged.
pub(crate) fn time_from_rfc3339(text: &str) -> Markup {
    let at = text.parse::<jiff::Timestamp>().ok();
    at.and_then(unix_time).map_or_else(|| html! { (text) }, time)
}

/// Renders `content`, which updates by itself while its work `is_running`. A page has one such part.
pub(crate) fn live(is_running: bool, content: &Markup) -> Markup {
    html! {
        div #live data-seconds=[is_running.then_some(REFRESH_SECONDS)] {
            (content)
            @if is_running {
                p #not-live .error role="status" hidden { "This page cannot be updated. Reload it." }
            }
        }
    }
}

/// Returns `path` with a query string of those `fields` that are not empty.
pub(crate) fn url(path: &str, fields: &[(&str, &str)]) -> String {
    let mut url = path.to_owned();
    for (name, value) in fields.iter().filter(|(_, value)| !value.is_empty()) {
        url.push(if url.contains('?') { '&' } else { '?' });
        url.push_str(&format!("{name}={}", percent_encode(value)));
    }
    url
}

/// Renders the icon for `level`. Icons differ in shape as well as color, and are hidden from screen
/// readers because the adjacent text has the same meaning.
pub(crate) fn status_icon(level: Level) -> Markup {
    html! {
        svg .mark .(css_class(level)) viewBox="0 0 16 16" aria-hidden="true" focusable="false" {
            @match level {
                Level::Good => {
                    circle cx="8" cy="8" r="8" {}
                    path .sign d="M4.5 8.4l2.4 2.4 4.6-5.1" {}
                }
                Level::Planned => {
                    circle cx="8" cy="8" r="8" {}
                    path .sign d="M8 4v4.3l2.8 1.7" {}
                }
                Level::Reduced => {
                    path d="M8 .8 15.8 15H.2z" {}
                    path .sign d="M8 6v4.2M8 12.4v.2" {}
                }
                Level::Issue => {
                    rect width="16" height="16" rx="3" {}
                    path .sign d="M5 5l6 6M11 5l-6 6" {}
                }
            }
        }
    }
}

pub(crate) fn css_class(level: Level) -> &'static str {
    match level {
        Level::Good => "good",
        Level::Planned => "planned",
        Level::Reduced => "reduced",
        Level::Issue => "issue",
    }
}
