//! The `mxfleet notification` commands, which preview and test the emails to customers.

use mxfleet_admin::call::Call;
use mxfleet_admin::client::AdminClient;
use mxfleet_admin::notifications::{DkimRecordRow, NotificationCall, NotificationRow, PreviewRow};

use super::Output;
use super::cell::cells;
use super::output::{sanitize, write_json, write_out};

/// The maximum length of one string in a TXT record (RFC 1035 section 3.3).
const TXT_STRING_BYTES_MAX: usize = 255;

pub(super) fn run(
    call: &NotificationCall,
    client: &AdminClient,
    output: Output,
) -> anyhow::Result<()> {
    let request = Call::Notification(call.clone());
    match call {
        NotificationCall::List => list(&client.call(&request)?, output),
        NotificationCall::Show { .. } => show(&client.call(&request)?, output),
        NotificationCall::Preview(_) => preview(&client.call(&request)?, output),
        NotificationCall::Dkim { .. } => print_dkim_records(&client.call(&request)?, output),
        NotificationCall::Test { .. } => {
            let row: PreviewRow = client.call(&request)?;
            let (customer, to) = (&row.customer, row.to.join(", "));
            let note = row.note.as_ref().map(|note| format!("\nnote: {note}")).unwrap_or_default();
            let message = format!("a test with the data of {customer} is queued for {to}{note}");
            output.message(&row, &message)
        }
    }
}

fn list(all: &Vec<NotificationRow>, output: Output) -> anyhow::Result<()> {
    let rows = all
        .iter()
        .map(|row| cells![row.name.name(), row.file.as_deref().unwrap_or("built-in"), row.about]);
    output.table(all, &["NOTIFICATION", "TEMPLATE", "SENT WHEN"], rows)
}

/// Prints the built-in template of a notification.
fn show(row: &NotificationRow, output: Output) -> anyhow::Result<()> {
    if output == Output::Json {
        return write_json(row);
    }
    write_out(row.template.trim_end())
}

/// Prints the DKIM records as lines of a zone file, each with a comment on whether it is published.
fn print_dkim_records(rows: &Vec<DkimRecordRow>, output: Output) -> anyhow::Result<()> {
    if output == Output::Json {
        return write_json(rows);
    }
    for row in rows {
        let state = match row.published {
            Some(true) => "This record is published.",
            Some(false) => "Publish this record, so that receivers can verify our signatures.",
            None => "This record is needed. DNS does not answer whether it is published.",
        };
        write_out(&sanitize(&format!("; {state}\n{}", zone_line(row))))?;
    }
    Ok(())
}

/// Formats a DKIM record as a line of a zone file.
pub(super) fn zone_line(row: &DkimRecordRow) -> String {
    let strings = row.text.as_bytes().chunks(TXT_STRING_BYTES_MAX).map(String::from_utf8_lossy);
    format!("{}. IN TXT \"{}\"", row.name, strings.collect::<Vec<_>>().join("\" \""))
}

fn preview(row: &PreviewRow, output: Output) -> anyhow::Result<()> {
    if output == Output::Json {
        return write_json(row);
    }
    let PreviewRow { from, subject, .. } = row;
    let (to, body) = (row.to.join(", "), row.body.trim_end().replace('\t', " "));
    write_out(&sanitize(&format!("From: {from}\nTo: {to}\nSubject: {subject}\n\n{body}")))?;
    if let Some(note) = &row.note {
        eprintln!("\nnote: {}", sanitize(note));
    }
    Ok(())
}
