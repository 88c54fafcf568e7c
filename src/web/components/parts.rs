//! Small HTML components that look the same on all pages.

use maud::{Markup, html};

use super::layout::{Level, css_class, status_icon};
use super::prose::{prose, readable};

/// The most names in a sentence, which then still fits into a few lines.
const NAMES_SHOWN_MAX: usize = 8;

/// Formats a number with thousands separators, such as `1,234,567`.
pub(crate) fn number(value: u64) -> String {
    let digits = value.to_string();
    let groups = digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy);
    groups.collect::<Vec<_>>().join(",")
}

/// Formats a count with its noun in the singular or plural, such as `1 message` or
/// `1,200 messages`.
pub(crate) fn pluralize(value: u64, noun: &str) -> String {
    format!("{} {noun}{}", number(value), if value == 1 { "" } else { "s" })
}

/// Renders the top of a page: the breadcrumbs in `trail` (path and label), the title, and a status
/// or buttons `beside` the title.
pub(crate) fn heading(trail: &[(&str, &str)], title: &str, beside: &Markup) -> Markup {
    html! {
        @if !trail.is_empty() {
            nav .trail aria-label="Breadcrumb" {
                @for (path, label) in trail { a href=(path) { (label) } }
            }
        }
        div .heading { h1 { (title) } div .actions { (beside) } }
    }
}

/// Renders a section of a page as a card with a title.
pub(crate) fn card(title: &str, content: &Markup) -> Markup {
    html! { section .card { h2 { (title) } (content) } }
}

/// Renders a short status text with the icon and color of `level`.
pub(crate) fn status(level: Level, words: &str) -> Markup {
    html! { span .status .(css_class(level)) { (status_icon(level)) (words) } }
}

/// Renders a box for something that the reader must not miss, such as the result of a form.
pub(crate) fn alert(level: Level, content: &Markup) -> Markup {
    html! { div .alert .(css_class(level)) role="status" { (status_icon(level)) div { (content) } } }
}

/// Renders a warning that data from some hosts is missing, or nothing if `problems` is empty.
pub(crate) fn incomplete_alert(problems: &[String]) -> Markup {
    let text = html! { strong { "Incomplete: " } (prose(&problems.join("; "))) "." };
    if problems.is_empty() {
        html! {}
    } else {
        alert(Level::Reduced, &text)
    }
}

/// Renders the placeholder text for a list without entries.
pub(crate) fn empty_state(words: &str) -> Markup {
    html! { p .empty { (words) } }
}

/// Renders labels and their values as a description list. Rows with an empty value are omitted.
pub(crate) fn properties(rows: &[(&str, Markup)]) -> Markup {
    html! {
        dl .properties {
            @for (label, value) in rows.iter().filter(|(_, value)| !value.0.is_empty()) {
                dt { (label) } dd { (value) }
            }
        }
    }
}

/// Renders a few key figures side by side in large type, each with its label.
pub(crate) fn tiles(figures: &[(&str, u64)]) -> Markup {
    html! {
        dl .tiles {
            @for (label, value) in figures { div { dt { (label) } dd { (number(*value)) } } }
        }
    }
}

/// Renders a progress bar with a caption such as "3 of 10 domains". `things` is the noun of the
/// caption.
pub(crate) fn progress(done: u64, total: u64, things: &str) -> Markup {
    html! {
        progress value=(done) max=(total.max(1)) aria-hidden="true" {}
        (number(done)) " of " (number(total)) " " (things)
    }
}

/// Renders a text for pasting elsewhere. One click selects the text, and a script adds a button
/// that copies it.
pub(crate) fn copyable(text: &str) -> Markup {
    html! {
        span .copyable {
            code { (text) }
            button .quiet .small type="button" hidden data-copy=(text) {
                "Copy" span .unseen { " " (text) }
            }
        }
    }
}

/// Lists the first of `names` as people write them, and counts the rest.
pub(crate) fn name_list(names: &[impl AsRef<str>]) -> String {
    let first = names.iter().take(NAMES_SHOWN_MAX).map(|name| readable(name.as_ref()));
    let first = Vec::from_iter(first).join(", ");
    match names.len().saturating_sub(NAMES_SHOWN_MAX) {
        0 => first,
        rest => format!("{first} and {} more", number(rest as u64)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_groups_of_three_digits() {
        let shown = [0, 999, 1000, 12_345_678].map(number);
        assert_eq!(shown, ["0", "999", "1,000", "12,345,678"]);
        assert_eq!([1, 2000].map(|n| pluralize(n, "message")), ["1 message", "2,000 messages"]);
    }

    #[test]
    fn a_long_list_says_what_it_leaves_out() {
        assert_eq!(name_list(&["xn--bckerei-5wa.test", "b"]), "bäckerei.test, b");
        assert_eq!(name_list(&["a"; 2008]), "a, a, a, a, a, a, a, a and 2,000 more");
    }
}
