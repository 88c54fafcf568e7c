//! The `mxfleet blacklist` commands, which show and change the blacklist of recipients.

use mxfleet_admin::blacklist::{
    AllowedRecipientRow, BlacklistCall, BlacklistEntryRow, BlacklistRow, BlacklistStats, CalloutRow,
};
use mxfleet_admin::call::Call;
use mxfleet_admin::client::AdminClient;
use mxfleet_admin::protocol::Changed;
use mxfleet_base::system::clock::format_time;

use super::Output;
use super::cell::cells;
use super::output::{display_exact_time, display_time, sanitize, write_json, write_out};

pub(super) fn run(call: BlacklistCall, client: &AdminClient, output: Output) -> anyhow::Result<()> {
    let (done, unchanged) = match &call {
        BlacklistCall::List { allowed: true, .. } => {
            return print_allowed(&client.call(&Call::Blacklist(call))?, output);
        }
        BlacklistCall::List { not_yet: true, .. } => {
            return print_not_yet_listed(&client.call(&Call::Blacklist(call))?, output);
        }
        BlacklistCall::List { .. } => {
            let listed: Vec<BlacklistRow> = client.call(&Call::Blacklist(call))?;
            let rows = listed.iter().map(|row| cells![row.address, display_time(&row.until)]);
            return output.table(&listed, &["ADDRESS", "UNTIL"], rows);
        }
        BlacklistCall::Show { .. } => return show(&client.call(&Call::Blacklist(call))?, output),
        BlacklistCall::Stats => return stats(&client.call(&Call::Blacklist(call))?, output),
        BlacklistCall::Remove { address } => (
            format!("{address} is no longer blacklisted, and its rejections are deleted"),
            format!("{address} is not blacklisted and has no rejections"),
        ),
        BlacklistCall::Allow { address, .. } => {
            (format!("{address} will never be blacklisted"), "nothing changed".to_owned())
        }
        BlacklistCall::Disallow { address } => (
            format!("{address} can be blacklisted again"),
            format!("{address} has no entry from `blacklist allow`"),
        ),
        BlacklistCall::Freeze { domain } => (
            format!("{domain} is frozen: no more recipients are blacklisted until you unfreeze it"),
            format!("{domain} is already frozen"),
        ),
        BlacklistCall::Unfreeze { domain } => (
            format!("recipients of {domain} can be blacklisted again"),
            format!("{domain} is not frozen"),
        ),
    };
    let changed: Changed = client.call(&Call::Blacklist(call.clone()))?;
    output.message(&changed, if changed.changed == 0 { &unchanged } else { &done })?;
    if let BlacklistCall::Remove { address } | BlacklistCall::Allow { address, .. } = call
        && output == Output::Table
    {
        super::queue::print_requeue_hint(client, address)?;
    }
    Ok(())
}

fn print_allowed(all: &Vec<AllowedRecipientRow>, output: Output) -> anyhow::Result<()> {
    let rows = all.iter().map(|row| cells![row.address, row.allowed.until, row.allowed.reason]);
    output.table(all, &["ADDRESS", "UNTIL", "REASON"], rows)
}

fn print_not_yet_listed(all: &Vec<BlacklistEntryRow>, output: Output) -> anyhow::Result<()> {
    let rows = all.iter().map(|row| {
        let last = row.rejections.last().map(|rejection| display_time(&rejection.at));
        cells![row.address, row.rejections.len(), last]
    });
    output.table(all, &["ADDRESS", "REJECTIONS", "LAST"], rows)
}

fn stats(stats: &BlacklistStats, output: Output) -> anyhow::Result<()> {
    let header =
        ["BLACKLISTED", "WITH REJECTIONS", "ACCEPTED RECENTLY", "ALLOWED", "PENDING EVENTS"];
    let row = cells![stats.listed, stats.tracked, stats.trusted, stats.allowed, stats.unreported];
    output.table(stats, &header, [row])?;
    if output == Output::Json || stats.frozen_domains.is_empty() {
        return Ok(());
    }
    write_out("")?;
    let rows = stats.frozen_domains.iter().map(|row| {
        let until = row.until.as_deref().map_or("you unfreeze it".to_owned(), display_time);
        cells![row.domain, display_time(&row.since), until, row.reason]
    });
    output.table(stats, &["FROZEN DOMAIN", "SINCE", "UNTIL", "REASON"], rows)
}

/// Describes the last callout for a recipient in one line.
pub(super) fn callout_text(callout: &CalloutRow) -> String {
    let result = match callout.accepted {
        Some(true) => "accepted",
        Some(false) => "unknown recipient",
        None => "no decision",
    };
    sanitize(&format!(
        "last callout at {}: {result}: {}",
        display_exact_time(&callout.at),
        callout.reply
    ))
}

fn show(entry: &BlacklistEntryRow, output: Output) -> anyhow::Result<()> {
    if output == Output::Json {
        return write_json(entry);
    }
    let state = match (&entry.until, &entry.allowed, &entry.trusted_until) {
        (Some(until), ..) => format!("is blacklisted until {}", display_time(until)),
        (None, Some(allowed), _) => match allowed.until {
            Some(until) => {
                format!("is not blacklisted before {}: {}", format_time(until), allowed.reason)
            }
            None => format!("is never blacklisted: {}", allowed.reason),
        },
        (None, None, Some(until)) => {
            format!(
                "is not blacklisted; it accepted mail recently and is protected until {}",
                display_time(until)
            )
        }
        (None, None, None) => "is not blacklisted".to_owned(),
    };
    write_out(&sanitize(&format!("{} {state}", entry.address)))?;
    match &entry.last_check {
        Some(callout) => write_out(&callout_text(callout))?,
        None if entry.listed => {
            write_out(
                "the next message to it is rejected, and starts a callout that may end the listing",
            )?;
        }
        None => {}
    }
    if entry.rejections.is_empty() {
        return Ok(());
    }
    let rows =
        entry.rejections.iter().map(|row| cells![display_exact_time(&row.at), row.node, row.reply]);
    output.table(entry, &["REJECTED AT", "HOST", "REPLY"], rows)
}
