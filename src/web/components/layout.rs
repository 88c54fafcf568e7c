//! The common parts of all pages. The templates escape all text.

use maud::{DOCTYPE, Markup, html};
use mxfleet_base::system::clock::unix_time;
use mxfleet_cluster::UnixTime;
use serde::Serialize;

use super::assets::VERSION;
use super::when::{exact_moment, moment, rfc3339};

/// The level of the service or a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Level {
    Good,
    /// Announced work is in progress.
    Planned,
    /// Something is degraded, but mail is delivered.
    Reduced,
    /// There is an issue.
    Issue,
}

/// How wide the content of a page may be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Width {
    /// Lines that are easy to read.
    Text,
    /// Tables and graphs of a customer.
    Medium,
    /// The whole screen.
    Full,
}

/// What surrounds the content of a page.
pub(crate) struct Shell<'a> {
    /// The name of the service.
    pub(crate) service: &'a str,
    /// The title of the page.
    pub(crate) title: &'a str,
    /// The path of its entry in the navigation.
    pub(crate) place: &'a str,
    /// The entries of the navigation: path and label.
    pub(crate) navigation: &'a [(&'a str, &'a str)],
    pub(crate) width: Width,
    /// At the end of the navigation: who is logged in.
    pub(crate) account: Markup,
    /// Further elements of the head.
    pub(crate) head: Markup,
    /// The content of the footer.
    pub(crate) footer: Markup,
}

impl Shell<'_> {
    /// The whole page around `content`.
    pub(crate) fn around(&self, content: &Markup) -> Markup {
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
                    @if content.0.contains(" data-copy=\"") {
                        script defer src={ "/copy.js?v=" (*VERSION) } {}
                    }
                    link rel="icon" type="image/svg+xml" href="/icon.svg";
                    (self.head)
                }
                body data-width=(width) {
                    a .skip href="#content" { "Skip to the content" }
                    header .top {
                        a .service href="/" { (self.service) }
                        nav aria-label="Pages" {
                            @for (path, word) in self.navigation {
                                a href=(path) aria-current=[self.is_at(path)] { (word) }
                            }
                        }
                        (self.account)
                    }
                    main #content { (content) }
                    footer { (self.footer) }
                }
            }
        }
    }

    fn is_at(&self, path: &str) -> Option<&'static str> {
        (path == self.place).then_some("page")
    }
}

/// A text as a value in the query of a URL.
pub(crate) fn query_value(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~@".contains(&byte);
    let encode = |byte: u8| match is_plain(byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    text.bytes().map(encode).collect()
}

/// A point in time.
pub(crate) fn time(at: UnixTime) -> Markup {
    html! { time datetime=(rfc3339(at)) { (moment(at)) } }
}

/// A point in time where seconds matter.
pub(crate) fn exact_time(at: UnixTime) -> Markup {
    html! { time datetime=(rfc3339(at)) { (exact_moment(at)) } }
}

/// A point in time from a row of the admin API, which has RFC 3339.
pub(crate) fn time_of(text: &str) -> Markup {
    let at = text.parse::<jiff::Timestamp>().ok();
    at.and_then(unix_time).map_or_else(|| html! { (text) }, time)
}

/// Plain text in paragraphs, which are separated by empty lines.
pub(crate) fn paragraphs(text: &str) -> Markup {
    html! {
        @for paragraph in text.split("\n\n").filter(|paragraph| !paragraph.trim().is_empty()) {
            p .plain { (paragraph.trim()) }
        }
    }
}

/// A symbol for a level. Its shape differs, too, and the text beside it has the same meaning.
pub(crate) fn mark(level: Level) -> Markup {
    html! {
        svg .mark .(class(level)) viewBox="0 0 16 16" aria-hidden="true" focusable="false" {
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

pub(crate) fn class(level: Level) -> &'static str {
    match level {
        Level::Good => "good",
        Level::Planned => "planned",
        Level::Reduced => "reduced",
        Level::Issue => "issue",
    }
}
