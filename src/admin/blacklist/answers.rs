//! Answers to calls about the blacklist.

use mxfleet_base::smtp::{Address, Recipient, pasted_address};
use mxfleet_base::system::clock::wall_time;
use mxfleet_delivery::route::resolve;
use mxfleet_inbound::policy::blacklisted_mailbox;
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
use crate::Answer;

answers! {
    BlacklistCall(admin: &Admin, options: &CallOptions);
    List { domain, find, after, limit, allowed: false, not_yet: false } => Vec<BlacklistRow> = {
        let view = BlacklistView::new(admin.view(), options, domain.as_deref(), find.as_deref())?;
        run_blocking(move || list(&view, &Page { after, limit })).await?
    };
    List { domain, find, after, limit, allowed: false, not_yet: true } => Vec<BlacklistEntryRow> = {
        let state = admin.view();
        let view = BlacklistView::new(admin.view(), options, domain.as_deref(), find.as_deref())?;
        run_blocking(move || not_yet_listed(&view, &state, &Page { after, limit })).await?
    };
    List { domain, find, after, limit, allowed: true, not_yet } => Vec<AllowedRecipientRow> = {
        if not_yet {
            return Err(ApiError::invalid("ask for either --allowed or --not-yet"));
        }
        let view = BlacklistView::new(admin.view(), options, domain.as_deref(), find.as_deref())?;
        allowed_recipients(&view, &admin.view(), &Page { after, limit })
    };
    Show { address } => BlacklistEntryRow = {
        let (state, to) = (admin.view(), recipient(admin, &address)?);
        let is_listed = state.blacklist().is_listed(&to.key(), wall_time());
        let mailbox = blacklisted_mailbox(&state, &to, wall_time()).filter(|_| !is_listed);
        entry_row(&state, &mailbox.unwrap_or(to).key())
    };
    Stats => BlacklistStats = {
        let (state, unreported) = (admin.view(), admin.blacklist.pending());
        run_blocking(move || stats(&state, unreported)).await?
    };
    Remove { address } => Changed = remove(admin, &recipient(admin, &address)?, options).await?;
    Allow { address, reason, until } => Changed = {
        let address = recipient(admin, &address)?.key();
        check_served(&admin.view(), domain_of(&address))?;
        if until.is_some_and(|until| until <= wall_time()) {
            return Err(ApiError::invalid("--until must be a time in the future"));
        }
        admin.change(BlacklistCommand::Allow { address, reason, until }, options).await?
    };
    Disallow { address } => Changed =
        admin.change(BlacklistCommand::Disallow { address: recipient(admin, &address)?.key() }, options).await?;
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

fn recipient(admin: &Admin, text: &str) -> Answer<Recipient> {
    let address = Address::parse(pasted_address(text), true);
    address
        .map(|address| resolve(&admin.view(), address))
        .map_err(|why| ApiError::invalid(format!("{}: {why}", text.escape_debug())))
}

/// Removes each entry that rejects the mail to `to`: its own, and that of its mailbox.
async fn remove(admin: &Admin, to: &Recipient, options: &CallOptions) -> Answer<Changed> {
    check_served(&admin.view(), to.domain_or_wildcard())?;
    let remove = |to: &Recipient| BlacklistCommand::Remove { address: to.key() };
    let mut changed = admin.change(remove(to), options).await?;
    if let Some(mailbox) = blacklisted_mailbox(&admin.view(), to, wall_time()) {
        changed.changed += admin.propose(remove(&mailbox), &options.for_next_change()).await?;
    }
    Ok(changed)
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
    let notes = state.blacklist().notes(key, now);
    let without_reply = entry.rejections.len().saturating_sub(notes.len());
    let notes = std::iter::repeat_n(None, without_reply).chain(notes.iter().map(Some));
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

/// The part of a list that a call asks for.
struct Page {
    after: Option<String>,
    limit: usize,
}

impl Page {
    /// Returns this page of `rows`, which begin with their keys, in the order of their addresses.
    fn of<'a, T>(&self, rows: impl Iterator<Item = (&'a str, T)>) -> Vec<(&'a str, T)> {
        let is_later = |key| self.after.as_ref().is_none_or(|it| *address_of_key(key) > **it);
        let mut rows = Vec::from_iter(rows.filter(|(key, _)| is_later(key)));
        rows.sort_by_cached_key(|(key, _)| address_of_key(key));
        rows.truncate(self.limit);
        rows
    }
}

fn allowed_recipients(
    view: &BlacklistView,
    state: &State,
    page: &Page,
) -> Vec<AllowedRecipientRow> {
    let allowed = state.blacklist().allowed(wall_time()).filter(|(key, _)| view.includes(key));
    let row = |(key, exemption): (&str, &Exemption)| AllowedRecipientRow {
        address: address_of_key(key).into_owned(),
        allowed: exemption.clone(),
    };
    page.of(allowed).into_iter().map(row).collect()
}

fn list(view: &BlacklistView, page: &Page) -> Vec<BlacklistRow> {
    let listed = view.recipients().filter_map(|row| Some((row.address, row.listed_until?)));
    let row = |(key, until): (&str, UnixTime)| BlacklistRow {
        address: address_of_key(key).into_owned(),
        until: to_rfc3339(until),
    };
    page.of(listed).into_iter().map(row).collect()
}

fn not_yet_listed(view: &BlacklistView, state: &State, page: &Page) -> Vec<BlacklistEntryRow> {
    let unlisted = view.recipients().filter(|row| row.listed_until.is_none());
    let keys = page.of(unlisted.map(|row| (row.address, ())));
    keys.into_iter().map(|(key, ())| entry_row(state, key)).collect()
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
