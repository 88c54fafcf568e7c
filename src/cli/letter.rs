//! `mxfleet letter`.

use super::output::{clean, write_json, write_out};
use super::{Output, input};
use crate::interface::admin::call::Call;
use crate::interface::admin::client::AdminClient;
use crate::interface::admin::letters::{LetterCall, LetterRow, PreviewRow};
use crate::interface::admin::protocol::Changed;

pub(super) fn run(
    mut call: LetterCall,
    client: &AdminClient,
    output: Output,
) -> anyhow::Result<()> {
    match &mut call {
        LetterCall::Set { file, template, .. } => *template = input::read(file)?,
        LetterCall::Preview(letter) | LetterCall::Test { letter, .. } => {
            letter.template = letter.file.as_deref().map(input::read).transpose()?;
        }
        LetterCall::List | LetterCall::Show { .. } | LetterCall::Reset { .. } => {}
    }
    let request = Call::Letter(call.clone());
    let message = match call {
        LetterCall::List => return list(&client.call(&request)?, output),
        LetterCall::Show { .. } => return show(&client.call(&request)?, output),
        LetterCall::Preview(_) => return preview(&client.call(&request)?, output),
        LetterCall::Test { .. } => {
            let row: PreviewRow = client.call(&request)?;
            let (customer, to) = (&row.customer, row.to.join(", "));
            let note = row.note.as_ref().map(|note| format!("\nnote: {note}")).unwrap_or_default();
            let message = format!("a test with the data of {customer} is queued for {to}{note}");
            return output.message(&row, &message);
        }
        LetterCall::Set { name, .. } => {
            format!("template set; `mxfleet letter preview {}` shows the result", name.name())
        }
        LetterCall::Reset { name } => format!("{} has its built-in template again", name.name()),
    };
    output.changed_if_any(&client.call::<Changed>(&request)?, &message)
}

fn list(rows: &Vec<LetterRow>, output: Output) -> anyhow::Result<()> {
    output.print(rows, &["LETTER", "TEMPLATE", "SENT WHEN"], |rows| {
        let row = |row: &LetterRow| {
            let template = if row.built_in { "built-in" } else { "custom" };
            [row.name.name(), template, &row.about].map(str::to_owned).to_vec()
        };
        rows.iter().map(row).collect()
    })
}

/// The output can be set again as it is.
fn show(row: &LetterRow, output: Output) -> anyhow::Result<()> {
    if output == Output::Json {
        return write_json(row);
    }
    let text = row.template.strip_suffix('\n').unwrap_or(&row.template);
    write_out(&text.split('\t').map(clean).collect::<Vec<_>>().join("\t"))
}

fn preview(row: &PreviewRow, output: Output) -> anyhow::Result<()> {
    if output == Output::Json {
        return write_json(row);
    }
    let PreviewRow { from, subject, .. } = row;
    let (to, body) = (row.to.join(", "), row.body.trim_end().replace('\t', " "));
    write_out(&clean(&format!("From: {from}\nTo: {to}\nSubject: {subject}\n\n{body}")))?;
    if let Some(note) = &row.note {
        eprintln!("\nnote: {}", clean(note));
    }
    Ok(())
}
