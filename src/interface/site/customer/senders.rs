//! Senders that a customer always accepts or always rejects.

use axum::extract::{Path, Request, State};
use axum::http::StatusCode;
use axum::response::Response;
use maud::{Markup, html};
use mxfleet_cluster::{SenderRule, sender_pattern};
use serde::Deserialize;

use super::super::{Shared, refusal};
use super::gather::Gathered;
use super::incidents::domains;
use super::waiting::{open, theirs};
use super::{Login, busy, done, not_done, turn};
use crate::interface::web::{Level, mark};

#[derive(Deserialize)]
struct Sender {
    /// Empty for all.
    domain: String,
    sender: String,
    rule: Rule,
}

#[derive(Deserialize, Clone, Copy)]
#[serde(rename_all = "lowercase")]
enum Rule {
    Allow,
    Block,
    Forget,
}

/// The rules, and a form to change them.
pub(super) fn section(login: &Login, gathered: &Gathered) -> Markup {
    let rules = gathered.domains.iter().filter_map(|domain| {
        let row = login.tables.domains().get(&domain.name)?;
        Some(row.filter.senders.iter().map(|(sender, rule)| (&domain.name, sender, *rule)))
    });
    let rules: Vec<_> = rules.flatten().collect();
    html! {
        section aria-labelledby="senders" {
            h2 #senders { "Allowed and blocked senders" }
            p {
                "If we reject legitimate mail as spam, add its sender here. Enter an email \
                 address, a domain, *.example.org for subdomains, or the IP address of the \
                 sender's server."
            }
            @if !rules.is_empty() {
                ul .findings {
                    @for (domain, sender, rule) in &rules {
                        li {
                            @match rule {
                                SenderRule::Allow => { (mark(Level::Good)) }
                                SenderRule::Block => { (mark(Level::Issue)) }
                            }
                            strong { (sender) }
                            span {
                                @match rule {
                                    SenderRule::Allow => "never treated as spam",
                                    SenderRule::Block => "always rejected",
                                }
                                " for " (domain)
                            }
                        }
                    }
                }
            }
            form action={ (login.path()) "/senders" } method="post" {
                (domains(gathered, "filtered"))
                label for="sender" { "Sender" }
                input #sender name="sender" required maxlength="254" placeholder="example.org"
                    autocapitalize="off" spellcheck="false";
                label for="rule" { "Mail from this sender" }
                select #rule name="rule" {
                    option value="allow" { "is never treated as spam" }
                    option value="block" { "is always rejected" }
                    option value="forget" { "is filtered as usual" }
                }
                button { "Save" }
            }
        }
    }
}

/// `POST /customer/SECRET/senders`
pub(super) async fn save(
    State(shared): State<Shared>,
    Path(secret): Path<String>,
    request: Request,
) -> Response {
    let (login, Sender { domain, sender, rule }) = match open(&shared, &secret, request).await {
        Ok(opened) => opened,
        Err(answer) => return *answer,
    };
    let (domains, typed) = (theirs(&login, domain), sender.trim().to_ascii_lowercase());
    // Older rules for networks are stored as they were typed.
    let mut rows = domains.iter().filter_map(|name| login.tables.domains().get(name));
    let is_stored = rows.any(|row| row.filter.senders.contains_key(&typed));
    let Some(sender) = (if is_stored { Some(typed) } else { sender_pattern(&typed).ok() }) else {
        let why = "Please enter an email address, a domain or an IP address.";
        return refusal(&shared, StatusCode::UNPROCESSABLE_ENTITY, why);
    };
    let (rule, result) = match rule {
        Rule::Allow => (Some(SenderRule::Allow), "is never treated as spam"),
        Rule::Block => (Some(SenderRule::Block), "is always rejected"),
        Rule::Forget => (None, "is filtered as usual"),
    };
    let Some(_turn) = turn(&shared.work.changes).await else { return busy(&shared) };
    let links = &shared.portal.links;
    let set = links.set_sender(&login.secret, &login.customer, domains, sender.clone(), rule);
    match set.await {
        Ok(()) => done(&shared, &login, &format!("Mail from {sender} {result}.")),
        Err(error) => not_done(&shared, &error),
    }
}
