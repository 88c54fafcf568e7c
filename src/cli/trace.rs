//! The `mxfleet trace` command, which shows what happened to messages.

use mxfleet_admin::call::Call;
use mxfleet_admin::client::AdminClient;
use mxfleet_admin::protocol::OnHost;
use mxfleet_admin::trace::story::{MessageNarrative, format_time_us};
use mxfleet_admin::trace::{FleetTrace, TraceCall};
use mxfleet_reports::trace::TraceRow;

use super::Output;
use super::cell::cells;
use super::output::{ellipsize, pluralize, write_json, write_out};

/// The most characters of a reply in a list.
const REPLY_CHARS_MAX: usize = 100;

pub(super) fn run(call: &TraceCall, client: &AdminClient, output: Output) -> anyhow::Result<()> {
    let found: FleetTrace = client.call(&Call::Trace(call.clone()))?;
    if output == Output::Table {
        for problem in &found.problems {
            eprintln!("mxfleet: incomplete: {}", super::output::sanitize(problem));
        }
    }
    if output == Output::Table && found.rows.len() >= call.limit.max(1) {
        let limit = call.limit;
        eprintln!("mxfleet: only the newest {limit} results; increase --limit to see more");
    }
    match output {
        Output::Json => write_json(&found)?,
        Output::Table if !found.histories.is_empty() => {
            write_out(&super::output::sanitize(&format_story(&MessageNarrative::new(&found))))?;
        }
        Output::Table if found.rows.is_empty() => {}
        Output::Table => {
            let header =
                ["RECEIVED", "HOST", "ID", "CLIENT", "FROM", "TO", "STATUS", "SCORE", "LAST REPLY"];
            output.table(&found, &header, found.rows.iter().map(row_of))?;
        }
    }
    if found.is_found {
        if let Some(counted) = found.counted_only.filter(|_| output == Output::Table) {
            eprintln!("mxfleet: there may be more. {counted}");
        }
        return Ok(());
    }
    anyhow::bail!(not_found_message(call, &found))
}

fn row_of(found: &OnHost<TraceRow>) -> Vec<String> {
    let row = &found.row;
    let to = match (&row.to, row.count) {
        (Some(to), 1) => match &row.orig_to {
            Some(given) => format!("{to} (sent to {given})"),
            None => to.clone(),
        },
        (Some(to), count) => format!("{to} ({count} times)"),
        (None, count) => pluralize(count, "recipient"),
    };
    let from = match row.from.as_str() {
        "" => "<>",
        "*" => "several senders",
        from => from,
    };
    let status = match (row.is_held, row.is_spam) {
        (true, _) => "held".to_owned(),
        (false, true) => format!("{} (spam)", row.status.as_str()),
        (false, false) => row.status.as_str().to_owned(),
    };
    let score = row.score.map(|score| format!("{score:.1}"));
    let reply = row.reply.as_deref().map(|reply| ellipsize(reply, REPLY_CHARS_MAX));
    cells![
        format_time_us(row.at_us),
        found.host,
        row.id,
        row.client,
        from,
        to,
        status,
        score,
        reply
    ]
}

/// Returns a sentence stating that no mail was found, with the conditions of the search.
fn describe_empty_search(call: &TraceCall, found: &FleetTrace) -> String {
    if let Some(id) = &call.id {
        return match &call.host {
            Some(host) if found.problems.is_empty() => {
                format!("{host} has no record of message {id}")
            }
            _ => found.no_history_error(id).to_string(),
        };
    }
    let status: Vec<&str> = call.status.iter().map(|status| status.as_str()).collect();
    let mut text = match status.as_slice() {
        [] => "no mail".to_owned(),
        status => format!("no {} mail", status.join(" or ")),
    };
    let address = |address: &String| match address.as_str() {
        "" => "<>".to_owned(),
        address => address.to_owned(),
    };
    for (word, value) in [
        ("from", call.from.as_ref().map(address)),
        ("to", call.to.as_ref().map(address)),
        ("with Message-ID", call.message_id.clone()),
        ("sent by", call.client.map(|client| client.to_string())),
        ("since", call.since.clone()),
        ("until", call.until.clone()),
        ("on", call.host.clone()),
    ] {
        if let Some(value) = value {
            text += &format!(" {word} {value}");
        }
    }
    text + " was found" + found.scope_suffix()
}

/// Returns the message for a search without results, with possible reasons and what to try next.
fn not_found_message(call: &TraceCall, found: &FleetTrace) -> String {
    let mut text = describe_empty_search(call, found);
    if let Some(records) = found.describe_first_days() {
        text += &format!("; {records}");
    }
    if !found.rows.is_empty() {
        text += ". The rejections are of several senders in that domain, who are not recorded";
    }
    if let Some(counted) = found.counted_only {
        text += &format!(". {counted}; `mxfleet trace --status rejected` lists them");
    }
    if !found.similar.is_empty() {
        text += &format!(". Similar addresses: {}", found.similar.join(", "));
    }
    text
}

fn format_story(story: &MessageNarrative) -> String {
    let mut text = story.message.join("\n");
    for (address, events) in &story.recipients {
        text += &format!("\n\nFor {address}:");
        events.iter().for_each(|event| text += &format!("\n- {event}"));
    }
    text
}

#[cfg(test)]
mod tests {
    use mxfleet_reports::trace::TraceStatus;

    use super::*;

    #[test]
    fn an_empty_result_explains_what_was_searched() {
        let call = TraceCall {
            from: Some("carol@partner.test".to_owned()),
            to: Some("inof@acme.test".to_owned()),
            status: vec![TraceStatus::Delivered],
            ..TraceCall::default()
        };
        let found = FleetTrace {
            first_day: Some("2026-11-24".to_owned()),
            similar: vec!["info@acme.test".to_owned()],
            ..FleetTrace::default()
        };
        assert_eq!(
            not_found_message(&call, &found),
            "no delivered mail from carol@partner.test to inof@acme.test was found; the records \
             begin on 2026-11-24. Similar addresses: info@acme.test"
        );
    }
}
