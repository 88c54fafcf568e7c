//! The `mxfleet notice` commands, which post, update and resolve notices on the status page.

use mxfleet_admin::call::Call;
use mxfleet_admin::client::AdminClient;
use mxfleet_admin::notices::{NoticeCall, NoticeRow};
use mxfleet_admin::protocol::{Changed, serialized_name};

use super::Output;
use super::cell::cells;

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

fn list(all: &Vec<NoticeRow>, output: Output) -> anyhow::Result<()> {
    let header = ["NOTICE", "STATE", "COMPONENT", "STARTS", "ENDS", "TITLE", "LATEST UPDATE"];
    let rows = all.iter().map(|NoticeRow { notice, state }| {
        let latest = notice.updates.last().map_or(&notice.text, |update| &update.text);
        cells![
            notice.id,
            serialized_name(state),
            notice.component,
            notice.starts_at,
            notice.resolved_at.or(notice.ends_at),
            notice.title,
            latest.lines().next().unwrap_or_default()
        ]
    });
    output.table(all, &header, rows)
}
