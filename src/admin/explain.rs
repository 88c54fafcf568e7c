//! Calls that explain a decision without changing anything.

use std::net::{IpAddr, Ipv4Addr};

use clap::Subcommand;
use mxfleet_base::authentication::Client;
use mxfleet_base::smtp::canned::{self, Canned};
use mxfleet_base::smtp::pasted_address;
use mxfleet_base::smtp::{Address, AddressError, ReversePath, command};
use mxfleet_base::system::clock::wall_time;
use mxfleet_inbound::filter::{Refusal, Screening};
use mxfleet_inbound::policy::{Decision, OUTAGE};
use mxfleet_state::domains::{Domain, OutageRecipients};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::answer::answers;
use super::blacklist::{CalloutRow, last_callout};
use super::protocol::ApiError;
use super::replay::{Envelope, Replayed, replay};
use super::{Admin, Answer};

/// The caveat that is appended to a reply that depends on a callout to the customer's server.
const UNLESS_UNKNOWN: &str = ", unless the customer's server rejects the recipient";
/// The caveat for a callout in a domain that accepts only known recipients during an outage.
const UNLESS_DOWN: &str = ", unless the customer's server is down or rejects the recipient";

/// Calls that explain a decision.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, Subcommand)]
#[serde(tag = "verb", rename_all = "snake_case")]
pub enum ExplainCall {
    /// Show the reply to RCPT TO, and the check that decides it
    Rcpt {
        /// Recipient address
        address: String,
        /// Sender address; the null sender by default
        #[arg(long, value_name = "ADDRESS")]
        from: Option<String>,
        /// Address of the sending server, for DNS lists and the rules about clients
        #[arg(long, value_name = "IP")]
        client: Option<IpAddr>,
    },
    /// Decide about up to 1,000 envelopes from the tables and routes, without callouts
    #[command(skip)]
    Replay {
        /// The answer has a row for each, in the same order
        envelopes: Vec<Envelope>,
    },
}

/// The reply that RCPT TO would get for a recipient, and the reason.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Explanation {
    /// Whether the recipient would be accepted.
    pub accepted: bool,
    /// The name of the check that decides the reply.
    pub check: String,
    /// The reply that a client would receive.
    pub reply: String,
    /// The domain that matches the address. It may be a wildcard or an alias.
    pub domain: Option<String>,
    /// The address that the mail would be delivered to. In an alias domain it differs from the
    /// given address.
    pub recipient: Option<String>,
    /// The route that the mail would take.
    pub route: Option<String>,
    /// Whether a rule allows the sender or the client, or why it does not apply.
    pub rule: Option<String>,
    /// The last callout for the recipient.
    pub last_check: Option<CalloutRow>,
    /// Whether `route` is the second route of the domain.
    #[serde(default)]
    pub is_second_route: bool,
    /// Whether the recipient is refused unless the client uses TLS.
    #[serde(default)]
    pub requires_tls: bool,
}

impl Explanation {
    /// Returns the route for people, if the mail would take one.
    pub fn route_text(&self) -> Option<String> {
        let remark = if self.is_second_route { " (second route)" } else { "" };
        Some(format!("{}{remark}", self.route.as_ref()?))
    }
}

answers! {
    ExplainCall(admin: &Admin);
    Rcpt { address, from, client } => Explanation =
        rcpt(admin, &address, from.as_deref(), client).await?;
    Replay { envelopes } => Vec<Replayed> = replay(admin, &envelopes).await?;
}

/// Returns whether the recipient `address` is rejected now, regardless of the sender.
pub(super) fn is_rejected(admin: &Admin, address: &str) -> bool {
    let Ok(address) = Address::parse(address, true) else { return false };
    matches!(admin.policy.explain(&None, address, wall_time()).decision, Decision::Reject { .. })
}

/// Explains the reply to RCPT TO for `address`. As in an SMTP session, the addresses are parsed
/// first, and then the policy decides.
async fn rcpt(
    admin: &Admin,
    address: &str,
    from: Option<&str>,
    client: Option<IpAddr>,
) -> Answer<Explanation> {
    let from = from.filter(|text| *text != "<>").unwrap_or_default();
    let sender = reject_malformed(from, command::parse_reverse_path(from))?;
    let address = pasted_address(address);
    let recipient = reject_malformed(address, command::parse_forward_path(address, true))?;
    let rejected = |check: &str, reply: String| Explanation {
        check: check.to_owned(),
        reply,
        ..Explanation::default()
    };
    let (sender, address) = match (sender, recipient) {
        (Err(reply), _) => return Ok(rejected("sender_address", reply.to_string())),
        (Ok(_), Err(reply)) => return Ok(rejected("recipient_address", reply.to_string())),
        (Ok(sender), Ok(Some(address))) => (sender, address),
        (Ok(sender), Ok(None)) => match admin.policy.target(None) {
            Ok(postmaster) => (sender, postmaster.address),
            Err(reply) => return Ok(rejected("postmaster", reply.to_string())),
        },
    };
    let found = admin.policy.explain(&sender, address, wall_time());
    let (to, ok) = (&found.recipient, canned::RCPT_OK.to_string());
    let mut screening = Screening::default();
    let refusal = filter_refusal(admin, &mut screening, client, &sender, to.given_address()).await;
    let (accepted, check, reply) = match &found.decision {
        Decision::Accept => match refusal {
            None => (true, "all", ok),
            Some(refusal) => (false, refusal.check.into(), refusal.reply.to_string()),
        },
        Decision::Operators => (true, "role_address", ok),
        Decision::OnlyBounces => {
            (true, "return_path", format!("{ok}, but DATA: {}", canned::ONLY_BOUNCES))
        }
        Decision::Callout => match refusal {
            Some(refusal) => (false, refusal.check.into(), refusal.reply.to_string()),
            None => match admin.view().domains().options(to.domain_or_wildcard()).outage_recipients
            {
                OutageRecipients::All => (true, "callout", format!("{ok}{UNLESS_UNKNOWN}")),
                OutageRecipients::Known => (true, OUTAGE, format!("{ok}{UNLESS_DOWN}")),
            },
        },
        Decision::Reject { reply, check } => (false, *check, reply.to_string()),
    };
    Ok(Explanation {
        accepted,
        check: check.to_owned(),
        reply,
        domain: found.matched_row().map(|row| row.name.clone()),
        recipient: found.row().map(|_| to.address.mailbox().into_owned()),
        route: found.route().map(|row| row.route.to_string()),
        is_second_route: found.route().is_some_and(Domain::is_second_route),
        requires_tls: found.row().is_some_and(|row| row.options.require_tls)
            && !to.address.is_postmaster(),
        rule: screening.rule_note,
        last_check: last_callout(&admin.view(), &to.key()),
    })
}

/// Returns the refusal if a filter rejects this client or sender. Milters are skipped, because they
/// might record the attempt.
async fn filter_refusal(
    admin: &Admin,
    screening: &mut Screening,
    client: Option<IpAddr>,
    sender: &ReversePath,
    recipient: &Address,
) -> Option<Refusal> {
    let ip = client.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
    let client = Client { ip, helo: "" };
    admin.filters.check_recipient(screening, client, sender, &[], recipient).await
}

/// Turns `parsed` into an API error if `text` is not an address at all, which is the operator's
/// mistake. An address that SMTP clients may not use here keeps the reply that a client would
/// receive.
fn reject_malformed<T>(
    text: &str,
    parsed: Result<T, Canned>,
) -> Result<Result<T, Canned>, ApiError> {
    match (&parsed, Address::parse(text, true)) {
        (Err(canned::BAD_SENDER | canned::BAD_RECIPIENT), Err(error))
            if error != AddressError::Literal =>
        {
            Err(ApiError::invalid(format!("{}: {error}", text.escape_debug())))
        }
        _ => Ok(parsed),
    }
}
