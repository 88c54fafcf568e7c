//! Calls about the fleet's rules for senders and clients.

use clap::Subcommand;
use mxfleet_state::State;
use mxfleet_state::domains::SenderRules;
use mxfleet_state::senders::{
    RuleTable, SenderCommand, SenderRule, pattern_to_change, sender_pattern,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::answer::answers;
use super::page::Page;
use super::protocol::{ApiError, CallOptions, Changed};
use super::{Admin, Answer, run_blocking};

const PATTERNS_HELP: &str = "Patterns:\n  \
    jane@shop.example        this sender, also with an address extension\n  \
    shop.example             senders in this domain; also *@shop.example\n  \
    *.shop.example           senders in its subdomains\n  \
    192.0.2.7, 192.0.2.0/24  clients with this address, or in this network\n  \
    client:mx.shop.example   clients with this name in DNS; also client:*.shop.example\n\n\
    The most specific rule for the sender applies, and the most specific one for the client. If \
    either blocks, the mail is rejected. A domain's own rules come first. To test a rule, run \
    `mxfleet explain rcpt`.";

/// When a rule that allows an address or a domain applies, for commands and pages.
pub const WHEN_ALLOWED: &str = "An allowed address or domain must pass SPF in MAIL FROM, or SPF or \
    DKIM in the From field. For a sender with neither, allow the IP address of its server";

/// Calls about the rules for the whole fleet.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, Subcommand)]
#[serde(tag = "verb", rename_all = "snake_case")]
pub enum SenderCall {
    /// Reject mail from senders or clients; senders are also looked for in the From field
    #[command(after_help = PATTERNS_HELP)]
    Block {
        /// Addresses, domains, networks or names of clients
        #[arg(required = true, value_name = "PATTERN")]
        patterns: Vec<String>,
    },
    /// Exempt senders or clients from wider rules, DNS lists and the spam score; for the last two, a
    /// sender must pass SPF, or in the From field SPF or DKIM
    #[command(after_help = PATTERNS_HELP)]
    Allow {
        /// Addresses, domains, networks or names of clients
        #[arg(required = true, value_name = "PATTERN")]
        patterns: Vec<String>,
    },
    /// Remove rules
    Forget {
        /// The patterns of the rules
        #[arg(required = true, value_name = "PATTERN")]
        patterns: Vec<String>,
    },
    /// List the rules, in order of pattern
    List {
        /// Only patterns that contain this text
        #[arg(long, value_name = "TEXT")]
        search: Option<String>,
        /// A part of the list
        #[command(flatten)]
        #[serde(flatten)]
        page: Page,
    },
}

/// A rule that allows or blocks senders or clients for the whole fleet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SenderRow {
    /// The senders or clients that the rule matches.
    pub pattern: String,
    pub rule: RuleName,
}

/// What happens to mail that a rule matches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RuleName {
    Allow,
    Block,
}

answers! {
    SenderCall(admin: &Admin, options: &CallOptions);
    Block { patterns } => Changed = set_rules(admin, &patterns, Some(SenderRule::Block), options).await?;
    Allow { patterns } => Changed =
        set_rules(admin, &patterns, Some(SenderRule::Allow), options).await?.warn(allow_warning(&patterns));
    Forget { patterns } => Changed = set_rules(admin, &patterns, None, options).await?;
    List { search, page } => Vec<SenderRow> = {
        let (view, search) = (admin.view(), search.unwrap_or_default());
        run_blocking(move || page.rows(|after, count| list(&view, &search, after, count))).await??
    };
}

/// Returns the condition under which rules that allow `patterns` apply, if there is one.
pub(crate) fn allow_warning(patterns: &[String]) -> Option<String> {
    let patterns = patterns.iter().filter_map(|text| sender_pattern(text).ok());
    let rules: SenderRules = patterns.map(|pattern| (pattern, SenderRule::Allow)).collect();
    rules.has_senders(SenderRule::Allow).then(|| WHEN_ALLOWED.to_owned())
}

/// Sets `rule` for each pattern in `texts`. `None` removes the rules of these patterns.
async fn set_rules(
    admin: &Admin,
    texts: &[String],
    rule: Option<SenderRule>,
    options: &CallOptions,
) -> Answer<Changed> {
    if texts.len() > SenderCommand::RULES_MAX {
        return Err(ApiError::invalid(format!(
            "one call changes at most {} rules; use `mxfleet apply` for more",
            SenderCommand::RULES_MAX
        )));
    }
    let view = admin.view();
    let patterns = texts.iter().map(|text| pattern_to_change(text, rule, view.senders()));
    let patterns: Result<Vec<_>, _> = patterns.collect();
    let patterns = patterns.map_err(|error| ApiError::invalid(error.to_string()))?;
    let rules = patterns.into_iter().map(|pattern| (pattern, rule)).collect();
    admin.change(SenderCommand::Change { rules }, options).await
}

fn list(view: &State, search: &str, after: &str, count: usize) -> Vec<SenderRow> {
    let search = sender_pattern(search).unwrap_or_else(|_| search.to_ascii_lowercase());
    let row = |(pattern, rule): (&str, SenderRule)| {
        let rule = match rule {
            SenderRule::Allow => RuleName::Allow,
            SenderRule::Block => RuleName::Block,
        };
        SenderRow { pattern: pattern.to_owned(), rule }
    };
    view.senders().page(after, count, &search).map(row).collect()
}
