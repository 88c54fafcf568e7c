//! Answers to calls about the blacklist.

use std::sync::Arc;

use mxfleet_base::smtp::Address;
use mxfleet_base::system::clock::wall_time;
use mxfleet_delivery::route::resolve;
use mxfleet_state::blacklist::{BlacklistCommand, Exemption, FrozenDomain, RejectionNote};
use mxfleet_state::domains::address_of_key;
use mxfleet_state::{State, domain_of};
use mxfleet_util::UnixTime;

use super::super::answer::answers;
use super::super::protocol::{ApiError, CallOptions, Changed};
use super::super::time::to_rfc3339;
use super::super::{Admin, domain_name, run_blocking};
use super::{
    AllowedRecipientRow, BlacklistCall, BlacklistEntryRow, BlacklistRow, BlacklistStats,
    BlacklistView, CalloutRow, FrozenRow, RejectionRow,
};

answers! {
    BlacklistCall(admin: &Admin, options: &CallOptions);
    List { domain, limit, allowed: false, not_yet: false } => Vec<BlacklistRow> = {
        let (state, domain) = (admin.view(), domain.as_deref().map(domain_name).transpose()?);
        let view = BlacklistView::new(state, options, domain);
        run_blocking(move || list(&view, limit)).await?
    };
    List { domain, limit, allowed: false, not_yet: true } => Vec<BlacklistEntryRow> = {
        let (state, domain) = (admin.view(), domain.as_deref().map(domain_name).transpose()?);
        let view = BlacklistView::new(Arc::clone(&state), options, domain);
        run_blocking(move || not_yet_listed(&view, &state, limit)).await?
    };
    List { domain, limit, allowed: true, not_yet } => Vec<AllowedRecipientRow> = {
        if not_yet {
            return Err(ApiError::invalid("ask for either --allowed or --not-yet"));
        }
        let domain = domain.as_deref().map(domain_name).transpose()?;
        allowed_recipients(&admin.view(), domain.as_deref(), limit)
    };
    Show { address } => BlacklistEntryRow = entry_row(&admin.view(), &recipient_key(admin, &address)?);
    Stats => BlacklistStats = {
        let (state, unreported) = (admin.view(), admin.blacklist.pending());
        run_blocking(move || stats(&state, unreported)).await?
    };
    Remove { address } => Changed = {
        let address = recipient_key(admin, &address)?;
        check_served(&admin.view(), domain_of(&address))?;
        admin.change(BlacklistCommand::Remove { address }, options).await?
    };
    Allow { address, reason, until } => Changed = {
        let address = recipient_key(admin, &address)?;
        check_served(&admin.view(), domain_of(&address))?;
        if until.is_some_and(|until| until <= wall_time()) {
            return Err(ApiError::invalid("--until must be a time in the future"));
        }
        admin.change(BlacklistCommand::Allow { address, reason, until }, options).await?
    };
    Disallow { address } => Changed =
        admin.change(BlacklistCommand::Disallow { address: recipient_key(admin, &address)? }, options).await?;
    Freeze { domain } => Changed = {
        let domain = domain_name(&domain)?;
        check_served(&admin.view(), &domain)?;
        admin.change(BlacklistCommand::Freeze { domain }, options).await?
    };
    Unfreeze { domain } => Changed =
        admin.change(BlacklistCommand::Unfreeze { domain: domain_name(&domain)? }, options).await?;
}

/// Fails unless `domain` is a customer's domain. Elsewhere, a change to the blacklist would have no
/// effect.
fn check_served(state: &State, domain: &str) -> Result<(), ApiError> {
    match state.domains().get(domain) {
        Some(_) => Ok(()),
        None => Err(ApiError::not_found(format!(
            "{domain} is not a customer's domain; `mxfleet domain list` shows all domains"
        ))),
    }
}

fn recipient_key(admin: &Admin, text: &str) -> Result<String, ApiError> {
    let address = Address::parse(text, true);
    address
        .map(|address| resolve(&admin.view(), address).key())
        .map_err(|why| ApiError::invalid(format!("{}: {why}", text.escape_debug())))
}

fn entry_row(state: &State, key: &str) -> BlacklistEntryRow {
    let (now, address) = (wall_time(), address_of_key(key).into_owned());
    let listed = state.blacklist().is_listed(key, now);
    let last_check = last_callout(state, key);
    let Some(entry) = state.blacklist().entry(key, now) else {
        return BlacklistEntryRow {
            address,
            listed,
            until: None,
            rejections: Vec::new(),
            trusted_until: None,
            allowed: None,
            last_check,
        };
    };
    // Replies are kept only for the latest rejections.
    let without_reply = entry.rejections.len().saturating_sub(entry.notes.len());
    let notes = std::iter::repeat_n(None, without_reply).chain(entry.notes.iter().map(Some));
    let node_name =
        |id| state.hosts().get(id).map_or_else(|| id.to_string(), |host| host.name.clone());
    let row = |(at, note): (&UnixTime, Option<&RejectionNote>)| RejectionRow {
        at: to_rfc3339(*at),
        node: note.map(|note| node_name(note.node)),
        reply: note.map(|note| note.reply.clone()),
    };
    BlacklistEntryRow {
        listed,
        until: entry.listed_until.filter(|_| listed).map(to_rfc3339),
        rejections: entry.rejections.iter().zip(notes).map(row).collect(),
        trusted_until: entry.trusted_until.filter(|until| now < *until).map(to_rfc3339),
        allowed: entry.exemption.clone(),
        last_check,
        address,
    }
}

/// Returns the last callout for the recipient whose table key is `address`.
pub(crate) fn last_callout(state: &State, address: &str) -> Option<CalloutRow> {
    state.recipients().last_answer(address).map(|answer| CalloutRow {
        at: to_rfc3339(answer.at),
        accepted: answer.is_known,
        reply: answer.reply.as_ref().to_owned(),
    })
}

fn allowed_recipients(
    state: &State,
    domain: Option<&str>,
    limit: usize,
) -> Vec<AllowedRecipientRow> {
    let is_in_domain = |address: &str| domain.is_none_or(|domain| domain_of(address) == domain);
    let allowed =
        state.blacklist().allowed(wall_time()).filter(|(address, _)| is_in_domain(address));
    let row = |(address, exemption): (&str, &Exemption)| AllowedRecipientRow {
        address: address_of_key(address).into_owned(),
        allowed: exemption.clone(),
    };
    allowed.take(limit).map(row).collect()
}

fn list(view: &BlacklistView, limit: usize) -> Vec<BlacklistRow> {
    let listed = view.recipients().filter_map(|row| Some((row.address, row.listed_until?)));
    let mut rows: Vec<_> = listed.collect();
    rows.sort_unstable();
    rows.truncate(limit);
    let row = |(address, until): (&str, UnixTime)| BlacklistRow {
        address: address_of_key(address).into_owned(),
        until: to_rfc3339(until),
    };
    rows.into_iter().map(row).collect()
}

fn not_yet_listed(view: &BlacklistView, state: &State, limit: usize) -> Vec<BlacklistEntryRow> {
    let unlisted = view.recipients().filter(|row| row.listed_until.is_none());
    let mut keys = Vec::from_iter(unlisted.map(|row| row.address));
    keys.sort_unstable();
    keys.into_iter().take(limit).map(|key| entry_row(state, key)).collect()
}

fn stats(state: &State, unreported: usize) -> BlacklistStats {
    let (now, counts) = (wall_time(), state.blacklist().counts());
    BlacklistStats {
        tracked: counts.tracked,
        listed: state.blacklist().listed(now).count(),
        trusted: counts.trusted,
        allowed: state.blacklist().allowed(now).count(),
        frozen_domains: state.blacklist().frozen(now).map(frozen_row).collect(),
        unreported,
    }
}

fn frozen_row(frozen: FrozenDomain<'_>) -> FrozenRow {
    FrozenRow {
        domain: frozen.domain.to_owned(),
        since: to_rfc3339(frozen.since),
        until: frozen.until.map(to_rfc3339),
        reason: match frozen.signs {
            0 => "frozen by an operator".to_owned(),
            count => format!("its server rejected {count} recipients that it had accepted before"),
        },
    }
}
