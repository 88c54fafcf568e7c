//! The `mxfleet blacklist` commands, which show and change the blacklist of recipients.

use mxfleet_admin::blacklist::{
    AllowedRecipientRow, BlacklistCall, BlacklistEntryRow, BlacklistRow, BlacklistStats,
    CalloutRow, FrozenRow, RejectionRow,
};
use mxfleet_admin::call::Call;
use mxfleet_admin::client::AdminClient;
use mxfleet_admin::protocol::Changed;

use super::Output;
use super::output::{display_exact_time, display_time, or_dash, sanitize, write_json, write_out};

pub(super) fn run(call: BlacklistCall, client: &AdminClient, output: Output) -> anyhow::Result<()> {
    let (done, unchanged) = match &call {
        BlacklistCall::List { allowed: true, .. } => {
            return print_allowed(&client.call(&Call::Blacklist(call))?, output);
        }
        BlacklistCall::List { allowed: false, .. } => {
            let rows: Vec<BlacklistRow> = client.call(&Call::Blacklist(call))?;
            return output.print(&rows, &["ADDRESS", "UNTIL"], |rows| {
                rows.iter().map(|row| vec![row.address.clone(), display_time(&row.until)]).collect()
            });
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

fn print_allowed(rows: &Vec<AllowedRecipientRow>, output: Output) -> anyhow::Result<()> {
    output.print(rows, &["ADDRESS", "UNTIL", "REASON"], |rows| {
        let until = |row: &AllowedRecipientRow| {
            or_dash(row.allowed.until.as_deref().map(display_time).as_ref())
        };
        let row = |row: &AllowedRecipientRow| {
            vec![row.address.clone(), until(row), row.allowed.reason.clone()]
        };
        rows.iter().map(row).collect()
    })
}

fn stats(stats: &BlacklistStats, output: Output) -> anyhow::Result<()> {
    let header =
        ["BLACKLISTED", "WITH REJECTIONS", "ACCEPTED RECENTLY", "ALLOWED", "PENDING EVENTS"];
    output.print(stats, &header, |stats| {
        let counts = [
            stats.listed.to_string(),
            stats.tracked.to_string(),
            stats.trusted.to_string(),
            stats.allowed.to_string(),
            stats.unreported.to_string(),
        ];
        vec![counts.to_vec()]
    })?;
    if output == Output::Json || stats.frozen_domains.is_empty() {
        return Ok(());
    }
    write_out("")?;
    output.print(&stats.frozen_domains, &["FROZEN DOMAIN", "SINCE", "UNTIL", "REASON"], |rows| {
        let until = |row: &FrozenRow| {
            row.until.as_deref().map_or_else(|| "you unfreeze it".to_owned(), display_time)
        };
        let row = |r: &FrozenRow| {
            vec![r.domain.clone(), display_time(&r.since), until(r), r.reason.clone()]
        };
        rows.iter().map(row).collect()
    })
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
        (None, Some(allowed), _) => match &allowed.until {
            Some(until) => {
                format!("is not blacklisted before {}: {}", display_time(until), allowed.reason)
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
    output.print(&entry.rejections, &["REJECTED AT", "HOST", "REPLY"], |rows| {
        let row = |r: &RejectionRow| {
            vec![display_exact_time(&r.at), or_dash(r.node.as_ref()), or_dash(r.reply.as_ref())]
        };
        rows.iter().map(row).collect()
    })
}
