//! Renders the texts of calls, operators and servers for people. This module does no I/O.

use maud::{Markup, html};
use mxfleet_admin::time::parse_past;
use mxfleet_admin::trace::is_queue_id;

use super::layout::{exact_time, time};

/// The lengths of `2010-05-31 12:00:00` and `2010-05-31 12:00`.
const EXACT_TIME_BYTES: usize = 19;
const TIME_BYTES: usize = 16;

/// Renders a text of the fleet. Its commands become code, and its times can be shown as local time.
pub(crate) fn prose(text: &str) -> Markup {
    html! {
        @for (at, part) in text.split('`').enumerate() {
            @if at % 2 == 1 { code { (part) } } @else {
                @for piece in part.split_inclusive(" UTC") { (with_final_time(piece)) }
            }
        }
    }
}

fn with_final_time(text: &str) -> Markup {
    let split = |bytes: usize| {
        let text = text.strip_suffix(" UTC")?;
        let (before, stamp) = text.split_at_checked(text.len().checked_sub(bytes)?)?;
        // The script words a time so that it needs no preposition.
        let bare = before.strip_suffix("at ").or(before.strip_suffix("on "));
        let before = bare.filter(|it| it.ends_with(' ')).unwrap_or(before);
        Some((before, parse_past(stamp).ok().filter(|_| stamp.starts_with('2'))?))
    };
    match (split(EXACT_TIME_BYTES), split(TIME_BYTES)) {
        (Some((before, at)), _) => html! { (before) (exact_time(at)) },
        (None, Some((before, at))) => html! { (before) (time(at)) },
        (None, None) => html! { (text) },
    }
}

/// Capitalizes `text`, unless it begins with a name such as `mx1` or `acme.test`.
pub(crate) fn capitalized(text: &str) -> String {
    let word = text.split([' ', ',', ':']).next().unwrap_or_default();
    match text.split_at_checked(1).filter(|_| word.bytes().all(|it| it.is_ascii_alphabetic())) {
        Some((first, rest)) => first.to_uppercase() + rest,
        None => text.to_owned(),
    }
}

/// Turns the message of a call into a sentence.
pub(crate) fn sentence(text: &str) -> String {
    format!("{}.", capitalized(text.trim_end_matches('.')))
}

/// Removes command-line advice from an error or warning of an admin call. Such messages state what
/// happened, and give the advice after a semicolon.
pub(crate) fn strip_cli_advice(message: &str) -> String {
    let sentence = |sentence: &str| {
        let is_command = |clause: &str| clause.contains("`mxfleet ") || clause.contains("--");
        let clauses = sentence.split("; ").enumerate();
        let kept =
            clauses.filter(|(at, clause)| *at == 0 || !is_command(&clause.replace("xn--", "")));
        kept.map(|(_, clause)| clause).collect::<Vec<_>>().join("; ")
    };
    message.split(". ").map(sentence).collect::<Vec<_>>().join(". ")
}

/// Renders a sentence that ends with "as message ID", with a link to `mail` followed by that ID.
pub(super) fn link_queue_id(sentence: &str, mail: &str) -> Option<Markup> {
    let (start, id) = sentence.trim_end_matches('.').rsplit_once(" as message ")?;
    is_queue_id(id).then(|| html! { (start) " as " a href={ (mail) (id) } { "message " (id) } "." })
}

/// Renders an operator's plain text as paragraphs, with its web addresses as links.
pub(crate) fn paragraphs(text: &str) -> Markup {
    html! {
        @for paragraph in text.split("\n\n").filter(|paragraph| !paragraph.trim().is_empty()) {
            p .plain { (with_links(paragraph.trim())) }
        }
    }
}

fn with_links(mut text: &str) -> Markup {
    let mut parts = Vec::new();
    while let Some(at) = ["https://", "http://"].iter().filter_map(|it| text.find(it)).min() {
        let (before, rest) = text.split_at(at);
        let word = rest.split(char::is_whitespace).next().unwrap_or(rest);
        let url = word.trim_end_matches(['.', ',', ';', ':', '!', '?', ')', '>', '"']);
        parts.push(html! { (prose(before)) a href=(url) { (url) } });
        text = rest.split_at(url.len()).1;
    }
    html! { @for part in parts { (part) } (prose(text)) }
}

/// Returns the Unicode form of an internationalized domain name (RFC 5890), or `None` for any other
/// name.
pub(crate) fn unicode(name: &str) -> Option<String> {
    let (unicode, checked) = name.contains("xn--").then(|| idna::domain_to_unicode(name))?;
    checked.ok().map(|()| unicode)
}

/// Returns a customer's domain, or an address in it, as people write it. A sender stays as it is,
/// because a stranger can choose letters that only look like another name.
pub(crate) fn readable(name: &str) -> String {
    let (local, domain) = name.split_at(name.rfind('@').map_or(0, |at| at + 1));
    unicode(domain).map_or_else(|| name.to_owned(), |domain| format!("{local}{domain}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_and_commands_in_a_text_are_marked_up() {
        let text =
            prose("<b> expires at 2027-01-08 19:00:05 UTC; run `a < b` until 2027-01-09 08:00 UTC");
        assert_eq!(
            text.0,
            "&lt;b&gt; expires <time datetime=\"2027-01-08T19:00:05Z\">2027-01-08 19:00:05 UTC</time>\
             ; run <code>a &lt; b</code> until \
             <time datetime=\"2027-01-09T08:00:00Z\">2027-01-09 08:00 UTC</time>"
        );
        assert_eq!(prose("äöüäöüäöüäöüäöü in UTC").0, "äöüäöüäöüäöüäöü in UTC");
    }

    #[test]
    fn only_web_addresses_in_a_notice_become_links() {
        let text = paragraphs("See (https://a.test/x?b=\"c).\njavascript:alert(1)");
        assert_eq!(
            text.0,
            "<p class=\"plain\">See (<a href=\"https://a.test/x?b=&quot;c\">https://a.test/x?b=&quot;c\
             </a>).\njavascript:alert(1)</p>"
        );
    }

    #[test]
    fn names_keep_their_spelling() {
        assert_eq!(sentence("mx1 is down"), "mx1 is down.");
        assert_eq!(sentence("the end is in the past"), "The end is in the past.");
        assert_eq!(readable("info@xn--bckerei-5wa.test"), "info@bäckerei.test");
        assert_eq!(readable("*.xn--bckerei-5wa.test"), "*.bäckerei.test");
    }
}
