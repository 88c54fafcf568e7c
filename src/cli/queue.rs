//! The `mxfleet queue` command, which shows and changes queued mail.

use std::io::{IsTerminal as _, Write as _};

use mxfleet_admin::call::Call;
use mxfleet_admin::client::AdminClient;
use mxfleet_admin::domain_name;
use mxfleet_admin::protocol::OnHost;
use mxfleet_admin::queue::{
    Conditions, FromHosts, QueueCall, QueueChanged, QueuesCall, QueuesSummary, Scope, Selection,
};
use mxfleet_base::smtp::dots::Unstuffer;
use mxfleet_delivery::kept::KeptSummary;
use mxfleet_delivery::queue::{DestinationView, EntryView, RecipientStatus, TextPart};
use mxfleet_util::duration::abbreviate_seconds;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Output;
use super::cell::cells;
use super::confirm::confirm;
use super::output::{ellipsize, pluralize, sanitize, write_json, write_out};

/// The most characters of a reply in a list; `queue show` and JSON have the whole reply.
const REPLY_CHARS_MAX: usize = 100;
/// The most characters of a subject in a list.
const SUBJECT_CHARS_MAX: usize = 40;

/// The most new queue IDs that fit into the line with a result. JSON has more.
const NEW_IDS_MAX: u64 = 5;

pub(super) fn run(
    call: QueuesCall,
    yes: bool,
    client: &AdminClient,
    output: Output,
) -> anyhow::Result<()> {
    let host = call.host.as_deref();
    let (done, unchanged) = match &call.call {
        QueueCall::Summary(scope) => {
            let totals = if *scope == Scope::default() { "" } else { "whole queue: " };
            return print_summary(&read(client, call)?, totals, output);
        }
        QueueCall::List { limit, conditions, .. } => {
            let print = if conditions.quarantined { print_quarantine } else { print_list };
            let (limit, entries) = (*limit, read::<Vec<_>>(client, call)?.result);
            warn_if_cut(&entries, limit);
            return print(&entries, output);
        }
        QueueCall::Show { id, text: true } | QueueCall::Text { id, .. } => {
            return print_text(client, host, id);
        }
        QueueCall::Kept(_) => return write_json(&read::<KeptSummary>(client, call)?.result),
        QueueCall::Retry(selection) if selection.conditions.quarantined => (
            if selection.allow { "allowed and released" } else { "released" },
            "possible malware, which needs its ID, or their domain has left their customer",
        ),
        QueueCall::Retry(selection) if selection.conditions.failed => {
            ("queued again", "queued again too often, or their domain has left their customer")
        }
        QueueCall::Show { .. } => return show(&client.call(&Call::Queues(call))?, output),
        QueueCall::Retry(_) => ("scheduled for delivery now", "held, release them first"),
        QueueCall::Hold(_) => ("held", "already held"),
        QueueCall::Release(_) => ("released", "not held"),
        QueueCall::Delete(selection) => {
            if !yes {
                confirm_many(client, host, selection, "deletes", "without notifying anyone")?;
            }
            ("deleted", "")
        }
        QueueCall::Bounce(selection) => {
            if !yes {
                let notified = "and notifies the senders that pass SPF or DKIM";
                confirm_many(client, host, selection, "bounces", notified)?;
            }
            ("bounced", "held, release them first")
        }
    };
    let whom = match &call.call {
        QueueCall::Delete(selection) | QueueCall::Bounce(selection) => {
            let Conditions { to, domain, .. } = &selection.conditions;
            to.as_ref().or(domain.as_ref()).map(|to| format!(" for {to}")).unwrap_or_default()
        }
        _ => String::new(),
    };
    let FromHosts::<QueueChanged> { result: counts, mut problems } =
        client.call(&Call::Queues(call))?;
    if counts.unconfirmed > 0 {
        problems.push(format!(
            "the change of {} has not reached every host with a copy; it does when that host \
             answers, and is lost if the owner is lost before",
            pluralize(counts.unconfirmed, "message")
        ));
    }
    let message = describe(&counts, &format!("{done}{whom}"), unchanged);
    let found = WithProblems { result: &counts, problems: &problems };
    output.message(&found, &message)?;
    anyhow::ensure!(problems.is_empty(), "{}", problems.join("\nmxfleet: "));
    Ok(())
}

/// Describes the result of a change. `done` is what has happened to the changed messages, and
/// `why_not` explains the unchanged ones.
fn describe(counts: &QueueChanged, done: &str, why_not: &str) -> String {
    let QueueChanged { changed, unchanged, busy, in_maintenance, ref new_ids, unconfirmed: _ } =
        *counts;
    let mut message = format!("{} {done}", pluralize(changed, "message"));
    if (1..=NEW_IDS_MAX).contains(&changed) && new_ids.len() as u64 == changed {
        message += &format!(" as {}", Vec::from_iter(new_ids.values().cloned()).join(", "));
    }
    if unchanged > 0 {
        message += &format!("; {unchanged} unchanged ({why_not})");
    }
    if in_maintenance > 0 {
        message += &format!("; {in_maintenance} still waiting for the end of maintenance");
    }
    if busy > 0 {
        message += &format!("; {busy} being delivered or transferred now, try again for those");
    }
    message
}

/// Prints a queued message as its server would receive it. Control characters are removed if the
/// output is a terminal.
fn print_text(client: &AdminClient, host: Option<&str>, id: &str) -> anyhow::Result<()> {
    let (mut host, mut next, mut stuffed) = (host.map(str::to_owned), Some(0), Vec::new());
    while let Some(position) = next {
        let call = QueueCall::Text { id: id.to_owned(), position };
        let part: OnHost<TextPart> =
            client.call(&Call::Queues(QueuesCall { host, ..call.into() }))?;
        stuffed.extend(part.row.bytes()?);
        (host, next) = (Some(part.host), part.row.next);
    }
    let (mut unstuffer, mut rest) = (Unstuffer::default(), stuffed.as_slice());
    let text = std::iter::from_fn(|| unstuffer.next(&mut rest)).collect::<Vec<_>>().concat();
    if std::io::stdout().is_terminal() {
        let text = String::from_utf8_lossy(&text).replace('\t', "    ");
        return text.lines().try_for_each(|line| write_out(&sanitize(line)));
    }
    match std::io::stdout().write_all(&text) {
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(()),
        written => Ok(written?),
    }
}

/// Prints how to requeue any kept mail for `address`, a recipient that can receive mail again.
pub(super) fn print_requeue_hint(client: &AdminClient, address: String) -> anyhow::Result<()> {
    let conditions = Conditions { to: Some(address), ..Conditions::kept() };
    let (options, call) = (sanitize(&conditions.to_cli_options()), QueueCall::Kept(conditions));
    let KeptSummary { messages, .. } = read(client, call.into())?.result;
    if messages > 0 {
        let mail = pluralize(messages, "failed message");
        eprintln!("the fleet keeps {mail} for it; to deliver again: mxfleet queue retry{options}");
    }
    Ok(())
}

/// A result for JSON output, with the problems that make it incomplete.
#[derive(Serialize)]
struct WithProblems<'a, T> {
    #[serde(flatten)]
    result: &'a T,
    problems: &'a [String],
}

/// Sends a read-only queue call, and prints a warning for each part that is missing from the
/// answer.
pub(super) fn read<T: DeserializeOwned + 'static>(
    client: &AdminClient,
    call: QueuesCall,
) -> anyhow::Result<FromHosts<T>> {
    let found: FromHosts<T> = client.call(&Call::Queues(call))?;
    for problem in &found.problems {
        eprintln!("mxfleet: incomplete: {}", sanitize(problem));
    }
    Ok(found)
}

/// Asks the operator to confirm a change to all messages that match conditions, since these may
/// match more than intended. Messages that are selected by ID need no confirmation.
fn confirm_many(
    client: &AdminClient,
    host: Option<&str>,
    selection: &Selection,
    verb: &str,
    how: &str,
) -> anyhow::Result<()> {
    if !selection.ids.is_empty() {
        return Ok(());
    }
    let (conditions, on) = (&selection.conditions, host.unwrap_or("all hosts"));
    // Only a selection by domain can be counted without reading all messages.
    let without_count = || {
        let list = format!("`mxfleet queue list{}`", conditions.to_cli_options());
        confirm(false, &format!("this {verb} all mail that {list} selects on {on} {how}"))
    };
    if (Conditions { domain: None, ..conditions.clone() }) != Conditions::default() {
        return without_count();
    }
    let scope = Scope { domain: conditions.domain.clone(), ..Scope::default() };
    let call = QueuesCall { host: host.map(str::to_owned), ..QueueCall::Summary(scope).into() };
    let FromHosts { result: summary, problems } = read::<QueuesSummary>(client, call)?;
    let (count, to) = match &conditions.domain {
        None => (summary.messages, String::new()),
        Some(domain) => {
            let rows = summary.destinations.iter().map(|destination| &destination.row);
            // The mail of an alias or of a subdomain is only a part of another domain's queue.
            let name = domain_name(domain).unwrap_or_else(|_| domain.clone());
            if rows.clone().any(|row| !row.domain.contains(&name)) {
                return without_count();
            }
            (rows.map(DestinationView::distinct_messages).sum(), format!(" to {domain}"))
        }
    };
    // A host that is missing from the summary may still get the command.
    if summary.messages == 0 && problems.is_empty() {
        return Ok(());
    }
    confirm(false, &format!("this {verb} {}{to} on {on} {how}", pluralize(count, "message")))
}

fn print_summary(
    found: &FromHosts<QueuesSummary>,
    totals: &str,
    output: Output,
) -> anyhow::Result<()> {
    let FromHosts { result: summary, problems } = found;
    if output == Output::Json {
        return write_json(&WithProblems { result: summary, problems });
    }
    let whole = summary.whole.unwrap_or_default();
    write_out(&format!(
        "{totals}{} to {}, {} held, {}{} bytes, oldest {}, {}{}{}\n",
        pluralize(summary.messages, "message"),
        pluralize(summary.recipients, "recipient"),
        summary.held,
        match whole.without_copy {
            0 => String::new(),
            count => format!("{count} without a copy on another host, "),
        },
        whole.bytes,
        summary.oldest_seconds.map_or("-".to_owned(), abbreviate_seconds),
        pluralize(summary.connections as u64, "connection"),
        match whole.kept {
            0 => String::new(),
            count => format!("; {} kept", pluralize(count, "failed message")),
        },
        match whole.quarantined {
            0 => String::new(),
            count => format!("; {count} in the quarantine"),
        },
    ))?;
    let header = [
        "DESTINATION",
        "HOST",
        "STATE",
        "MESSAGES",
        "DUE",
        "OLDEST",
        "NEXT IN",
        "SERVER",
        "CONNECTIONS",
        "LIMIT",
        "LAST REPLY",
    ];
    let rows = summary.destinations.iter().map(|OnHost { host, row }| {
        let server = row.server.as_ref();
        cells![
            row.domain,
            host,
            row.state.as_str(),
            row.messages,
            row.due,
            row.oldest_seconds.map(abbreviate_seconds),
            row.next_probe_seconds.or(row.next_due_seconds).map(abbreviate_seconds),
            server.map(|server| &server.address),
            server.map(|server| format!("{}/{}", server.connections, server.window)),
            server.map(|server| server.limit),
            brief_reply(row.error.as_ref().or(row.last_reply.as_ref()))
        ]
    });
    output.table(summary, &header, rows)
}

/// Warns that a list was cut at `limit`, even with JSON output, which is a bare array.
fn warn_if_cut(entries: &[OnHost<EntryView>], limit: usize) {
    if let Some(last) = entries.last().filter(|_| entries.len() >= limit) {
        let last = last.row.id;
        eprintln!(
            "mxfleet: only the oldest {limit} messages; increase --limit, or add --after {last} to \
             see the next ones"
        );
    }
}

fn print_quarantine(entries: &Vec<OnHost<EntryView>>, output: Output) -> anyhow::Result<()> {
    let header = ["ID", "AGE", "AUTHOR", "RECIPIENT", "SUBJECT", "SCORE", "REASON"];
    let mut rows = Vec::new();
    for OnHost { row: entry, .. } in entries {
        let Some(about) = &entry.quarantined else { continue };
        for to in entry.recipients.iter().filter(|to| to.state == RecipientStatus::Quarantined) {
            rows.push(cells![
                entry.id.to_string(),
                abbreviate_seconds(entry.age_seconds),
                about.author.as_ref().map(ToString::to_string),
                to.address,
                ellipsize(&about.subject, SUBJECT_CHARS_MAX),
                about.score.map(|score| format!("{score:.1}")),
                brief_reply(to.last_reply.as_ref())
            ]);
        }
    }
    output.table(entries, &header, rows)
}

fn print_list(entries: &Vec<OnHost<EntryView>>, output: Output) -> anyhow::Result<()> {
    let header =
        ["ID", "HOST", "AGE", "BYTES", "FROM", "RECIPIENT", "STATE", "NEXT IN", "LAST REPLY"];
    let mut rows = Vec::new();
    for OnHost { host, row: entry } in entries {
        let (age, from) = (abbreviate_seconds(entry.age_seconds), format!("<{}>", entry.mail_from));
        let mut message = cells![entry.id.to_string(), host, age, entry.bytes, from];
        for to in &entry.recipients {
            let (due, reply) =
                (to.due_seconds.map(abbreviate_seconds), brief_reply(to.last_reply.as_ref()));
            rows.push([message.clone(), cells![to.address, to.state_name(), due, reply]].concat());
            // Only the row of the first recipient describes the message.
            message.fill(String::new());
        }
    }
    output.table(entries, &header, rows)
}

fn show(found: &OnHost<EntryView>, output: Output) -> anyhow::Result<()> {
    let OnHost { host, row: entry } = found;
    if output == Output::Table {
        let held = if entry.held { ", held" } else { "" };
        write_out(&sanitize(&format!(
            "{} on {host}: from <{}>, {} bytes, received {} ago from {}{held}\n",
            entry.id,
            entry.mail_from,
            entry.bytes,
            abbreviate_seconds(entry.age_seconds),
            entry.client.as_deref().unwrap_or("the fleet"),
        )))?;
    }
    let rows = entry.recipients.iter().map(|to| {
        let (due, reply) = (to.due_seconds.map(abbreviate_seconds), to.last_reply.as_deref());
        cells![to.address, to.state_name(), to.attempts, due, reply.unwrap_or_default()]
    });
    output.table(found, &["RECIPIENT", "STATE", "ATTEMPTS", "NEXT IN", "LAST REPLY"], rows)
}

fn brief_reply(reply: Option<&String>) -> String {
    reply.map(|reply| ellipsize(reply, REPLY_CHARS_MAX)).unwrap_or_default()
}
