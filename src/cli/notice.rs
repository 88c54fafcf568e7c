//! The `mxfleet notice` commands, which post, update and resolve notices on the status page.

use mxfleet_admin::call::Call;
use mxfleet_admin::client::AdminClient;
use mxfleet_admin::notices::{NoticeCall, NoticeRow};
use mxfleet_admin::protocol::{Changed, serialized_name};

use super::Output;
use super::output::{display_time, or_dash};

pub(super) fn run(call: NoticeCall, client: &AdminClient, output: Output) -> anyhow::Result<()> {
    let message = match &call {
        NoticeCall::List => return list(&client.call(&Call::Notice(call))?, output),
        NoticeCall::Open { .. } => {
            let Changed { changed: id, .. } = client.call(&Call::Notice(call))?;
            return output
                .message(&serde_json::json!({ "id": id }), &format!("notice {id} opened"));
        }
        NoticeCall::Update { id, .. } => format!("notice {id} updated"),
        NoticeCall::Resolve { id, .. } => format!("notice {id} resolved"),
    };
    let changed: Changed = client.call(&Call::Notice(call))?;
    output.message(&changed, &message)
}

fn list(rows: &Vec<NoticeRow>, output: Output) -> anyhow::Result<()> {
    let header = ["NOTICE", "STATE", "COMPONENT", "STARTS", "ENDS", "TITLE", "LATEST UPDATE"];
    output.print(rows, &header, |rows| {
        let row = |row: &NoticeRow| {
            let latest = row.updates.last().map_or(&row.text, |update| &update.text);
            vec![
                row.id.to_string(),
                serialized_name(row.state),
                or_dash(row.component.as_ref()),
                display_time(&row.starts),
                or_dash(row.resolved.as_deref().or(row.ends.as_deref()).map(display_time).as_ref()),
                row.title.clone(),
                latest.lines().next().unwrap_or_default().to_owned(),
            ]
        };
        rows.iter().map(row).collect()
    })
}
