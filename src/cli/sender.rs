//! The `mxfleet sender` command, which blocks and allows senders.

use mxfleet_admin::call::Call;
use mxfleet_admin::client::AdminClient;
use mxfleet_admin::protocol::{Changed, serialized_name};
use mxfleet_admin::senders::{SenderCall, SenderRow};

use super::cell::cells;
use super::{Output, pagination};

pub(super) fn run(call: SenderCall, client: &AdminClient, output: Output) -> anyhow::Result<()> {
    let (done, unchanged) = match &call {
        SenderCall::Block { .. } => ("blocked", "already blocked"),
        SenderCall::Allow { .. } => ("allowed", "already allowed"),
        SenderCall::Forget { .. } => ("forgotten", "no such rule; see `mxfleet sender list`"),
        SenderCall::List { search, page } => {
            let call = |page| Call::Sender(SenderCall::List { search: search.clone(), page });
            let all: Vec<SenderRow> =
                pagination::read(client, page, call, |row: &SenderRow| &row.pattern)?;
            let rows = all.iter().map(|row| cells![row.pattern, serialized_name(row.rule)]);
            return output.table(&all, &["PATTERN", "RULE"], rows);
        }
    };
    let changed: Changed = client.call(&Call::Sender(call))?;
    let message = match changed.changed {
        0 => format!("nothing changed: {unchanged}"),
        1 => format!("1 pattern {done}"),
        count => format!("{count} patterns {done}"),
    };
    output.print_change(&changed, &message)
}
