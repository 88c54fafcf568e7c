//! The page "Support": whom to write to, what is urgent, and what customers can do themselves.

use maud::{Markup, html};
use mxfleet_admin::pages::PublicView;
use mxfleet_state::settings::{Settings, blacklist, service};
use mxfleet_util::duration::round_duration;

use super::layout::Page;
use crate::components::{card, pluralize};

pub(super) const PAGE_PATH: &str = "/support";

/// The self-service tools that the support page links to, each with its path, label and purpose.
const TOOL_LINKS: [(&str, &str, &str); 6] = [
    ("/help/mx", "MX records", "the records that your domain has, and those that it should have"),
    ("/tools/mx", "MX test", "whether mail reaches us, and your server accepts it from us"),
    ("/tools/smtp", "SMTP session", "each line that we and your server exchange"),
    ("/tools/ping", "Ping", "whether each of our servers reaches yours"),
    ("/tools/traceroute", "Traceroute", "the routers between our servers and yours"),
    ("/help/delivery", "Server setup", "our addresses, and how your server can allow them"),
];

pub(super) fn render(service: &str, state: &PublicView) -> Markup {
    let content = html! {
        h1 { "Support" }
        (help(state, "/customer"))
        (card("Test it yourself", &html! {
            ul .findings {
                @for (path, label, purpose) in TOOL_LINKS {
                    li { strong { a href=(path) { (label) } } span .detail { (purpose) } }
                }
            }
        }))
    };
    Page { service, title: "Support", place: PAGE_PATH }.render(&content)
}

/// Renders the help that customer pages have, too. `customer_page` is the visitor's way to them.
pub(super) fn help(state: &PublicView, customer_page: &str) -> Markup {
    let blacklist = blacklist_explanation(state.settings(), customer_page);
    html! {
        p {
            "The " a href="/" { "status page" } " shows known problems. Your "
            a href=(customer_page) { "customer page" } " shows what happened to each message."
        }
        (card("Write to us", &addresses(state)))
        (card("“Too many failures for this recipient”", &blacklist))
    }
}

/// Renders the contact addresses, but only those that someone reads: role addresses defer all mail
/// until operators are configured.
fn addresses(state: &PublicView) -> Markup {
    let settings = state.settings();
    let domain = settings.service_domain().filter(|_| settings.operators().next().is_some());
    let other = settings.get(service::ADDRESS).filter(|_| state.are_replies_read());
    let address = |role| domain.map(|domain| format!("{role}@{domain}")).or(other.map(Into::into));
    let Some((trouble, support)) = address("trouble").zip(address("support")) else {
        return html! { p { "No address is published yet. Use the contact in your contract." } };
    };
    html! {
        h3 { "Urgent: " a href={ "mailto:" (trouble) } { (trouble) } }
        p {
            "Mail to your domain is returned or does not arrive, although your own server works. \
             If only your server is down, we keep your mail and deliver it afterward."
        }
        h3 { "Everything else: " a href={ "mailto:" (support) } { (support) } }
        p { "Questions, a single missing message, and changes of domains, servers or contacts." }
        p .aside {
            "Name your domain. For a message, add its sender, recipient and time, and the complete \
             error. If your mail does not work, give us an address at another domain."
        }
    }
}

fn blacklist_explanation(settings: &Settings, customer_page: &str) -> Markup {
    let [window, hold] = [blacklist::WINDOW, blacklist::HOLD]
        .map(|key| round_duration(settings.get(key)).unwrap_or_else(|| "a minute".to_owned()));
    html! {
        pre tabindex="0" aria-label="Reply" {
            code { "550 5.7.1 <recipient@your.domain>... too many failures for this recipient" }
        }
        p {
            "The domain's own mail server has rejected this address as unknown "
            (pluralize(settings.get(blacklist::THRESHOLD), "time")) " within " (window)
            ". We then reject mail to it for " (hold) ", which keeps junk away from that server. \
             Other addresses are not affected, and a domain can have other limits."
        }
        p {
            strong { "If it is your domain, " } "first make sure that your server accepts the \
             address. Then unblock it under “Blacklist” on your "
            a href=(customer_page) { "customer page" } ", and ask the sender to send the message again."
        }
        p {
            strong { "If you sent the message, " } "check the spelling of the address. If it is \
             right, reach the recipient in another way."
        }
    }
}
