//! Small components. Each has one look on all pages.

use maud::{Markup, html};

use super::layout::{Level, class, mark};

/// `1,234,567`
pub(crate) fn number(value: u64) -> String {
    let digits = value.to_string();
    let groups = digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy);
    groups.collect::<Vec<_>>().join(",")
}

/// `1 message`, `1,200 messages`
pub(crate) fn counted(value: u64, noun: &str) -> String {
    format!("{} {noun}{}", number(value), if value == 1 { "" } else { "s" })
}

/// The top of a page: the way to it (path and label), its title, and a status or buttons.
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

/// A part of a page, with its title.
pub(crate) fn card(title: &str, content: &Markup) -> Markup {
    html! { section .card { h2 { (title) } (content) } }
}

/// A state in a few words. Shape and color repeat its level.
pub(crate) fn status(level: Level, words: &str) -> Markup {
    html! { span .status .(class(level)) { (mark(level)) (words) } }
}

/// Something that the reader must not miss, such as the result of a form.
pub(crate) fn alert(level: Level, content: &Markup) -> Markup {
    html! { div .alert .(class(level)) role="status" { (mark(level)) div { (content) } } }
}

/// Show that figures lack the part of some hosts. Nothing if there are no `problems`.
pub(crate) fn incomplete(problems: &[String]) -> Markup {
    let text = html! { strong { "Incomplete: " } (problems.join("; ")) "." };
    if problems.is_empty() {
        html! {}
    } else {
        alert(Level::Reduced, &text)
    }
}

/// What stands in the place of a list without entries.
pub(crate) fn empty(words: &str) -> Markup {
    html! { p .empty { (words) } }
}

/// Labels with their values. Those without a value are left out.
pub(crate) fn properties(rows: &[(&str, Markup)]) -> Markup {
    html! {
        dl .properties {
            @for (label, value) in rows.iter().filter(|(_, value)| !value.0.is_empty()) {
                dt { (label) } dd { (value) }
            }
        }
    }
}

/// A few large numbers side by side, each with its label.
pub(crate) fn tiles(figures: &[(&str, u64)]) -> Markup {
    html! {
        dl .tiles {
            @for (label, value) in figures { div { dt { (label) } dd { (number(*value)) } } }
        }
    }
}

/// A bar for `done` of `total` things, which are called `things`.
pub(crate) fn progress(done: u64, total: u64, things: &str) -> Markup {
    html! {
        progress value=(done) max=(total.max(1)) aria-hidden="true" {}
        (number(done)) " of " (number(total)) " " (things)
    }
}

/// A text to paste elsewhere. One click selects it; a script adds a button that copies it.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_groups_of_three_digits() {
        let shown = [0, 999, 1000, 12_345_678].map(number);
        assert_eq!(shown, ["0", "999", "1,000", "12,345,678"]);
        assert_eq!([1, 2000].map(|n| counted(n, "message")), ["1 message", "2,000 messages"]);
    }
}
