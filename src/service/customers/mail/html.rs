//! Turns the text of a notification into plain HTML, so that one template, or its translation,
//! serves for both. This module does no I/O.
//!
//! A line with hyphens below it is a heading, and an indented block is a table of `Label: value`.
//! The only links are lines of the form `Label: URL` that lead to our own site.

use maud::{DOCTYPE, Markup, html};

// Many mail programs ignore style sheets, so each element has its own style.
const PAGE: &str = "max-width:40em;margin:0 auto;padding:8px 12px;font:15px/1.45 sans-serif;\
                    overflow-wrap:anywhere;word-break:break-word";
const HEADING: &str = "font-size:18px;margin:28px 0 8px";
const BLOCK: &str = "width:100%;margin:0 0 10px;padding:6px 10px;border:1px solid #bbb;\
                     border-radius:6px;font:inherit";
const LABEL: &str = "width:6em;padding-right:8px;text-align:left;vertical-align:top;\
                     font-weight:normal;color:#6b6b6b;white-space:nowrap";
const LINK: &str = "display:inline-block;padding:4px 0;font-weight:bold";

/// Renders the notification `text`. `site` is the URL of our site, or empty if there is none.
pub(super) fn render(subject: &str, text: &str, site: &str) -> String {
    let lines = Vec::from_iter(text.lines());
    let blocks = lines.split(|line| line.trim().is_empty());
    let page = html! {
        (DOCTYPE)
        html {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width";
                title { (subject) }
            }
            body { div style=(PAGE) { @for lines in blocks { (block(lines, site)) } } }
        }
    };
    page.into_string()
}

fn block(lines: &[&str], site: &str) -> Markup {
    match lines {
        [] => html! {},
        [title, rule] if rule.chars().all(|c| c == '-') => html! { h2 style=(HEADING) { (title) } },
        [first, ..] if first.starts_with(' ') => html! {
            table role="presentation" style=(BLOCK) {
                @for line in lines { tr { (row(line.trim_start(), site)) } }
            }
        },
        [..] => html! {
            p { @for line in lines { (link(line, site).unwrap_or_else(|| html! { (line) })) " " } }
        },
    }
}

fn row(line: &str, site: &str) -> Markup {
    match (link(line, site), line.split_once(": ")) {
        (Some(link), _) => html! { td colspan="2" { (link) } },
        (None, Some((label, value))) => {
            html! { td style=(LABEL) { (label) } td { (value.trim()) } }
        }
        (None, None) => html! { td colspan="2" { (line) } },
    }
}

fn link(line: &str, site: &str) -> Option<Markup> {
    let (label, url) = line.trim().rsplit_once(": ").unwrap_or((line.trim(), line.trim()));
    let path = url.strip_prefix(site).filter(|_| !site.is_empty() && !url.contains(' '))?;
    (path.is_empty() || path.starts_with('/'))
        .then(|| html! { a href=(url) style=(LINK) { (label) } })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lines_that_lead_to_our_site_are_links_and_all_else_is_text() {
        let text = "Mail\n----\n\n    Subject: <b>Pay</b>: https://a.test.evil.test/\n    \
                    Open: https://a.test/x?\"y\n\nOther: https://evil.test\n";
        let page = render("<s>", text, "https://a.test");
        assert!(page.contains(">Mail</h2>") && page.contains("&lt;b&gt;Pay"), "{page}");
        assert!(
            page.contains("href=\"https://a.test/x?&quot;y\"") && !page.contains("<s>"),
            "{page}"
        );
        assert_eq!(page.matches("<a ").count(), 1);
        assert!(!render("", text, "").contains("<a "));
    }
}
