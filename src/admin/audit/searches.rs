//! Searches for mail, as the audit log describes them.

use std::collections::BTreeSet;

use mxfleet_state::{abbreviated_list, domain_of, shell_quote};

use super::Recorder;
use crate::trace::{FleetTrace, TraceCall};

/// The most characters recorded for one search argument, so that a long value does not push the
/// others out of the record.
const VALUE_CHARS_MAX: usize = 100;

impl Recorder {
    /// Records a search of the trace, with the domains whose mail it has shown.
    pub(crate) fn record_trace_search(&self, actor: &str, call: &TraceCall, found: &FleetTrace) {
        let of_rows = found.rows.iter().filter_map(|found| found.row.to.as_deref());
        let of_message = found.histories.iter().flat_map(|host| &host.row.history.recipients);
        let recipients = of_rows.chain(of_message.map(|to| to.address.as_str()));
        let domains: BTreeSet<&str> = recipients.map(domain_of).collect();
        let domains: Vec<&str> = domains.into_iter().filter(|name| !name.is_empty()).collect();
        let found = match domains.as_slice() {
            [] => String::new(),
            domains => format!(" (mail to {})", abbreviated_list(domains)),
        };
        self.record_search(actor, &command_line(call), &found);
    }
}

/// Formats a search as the equivalent `trace` command line.
fn command_line(call: &TraceCall) -> String {
    let status: BTreeSet<&str> = call.status.iter().map(|status| status.as_str()).collect();
    let status = Some(Vec::from_iter(status).join(",")).filter(|status| !status.is_empty());
    let client = call.client.map(|client| client.to_string());
    let mut text = "trace".to_owned();
    for (option, value) in [
        (" ", &call.id),
        (" --to ", &call.to),
        (" --from ", &call.from),
        (" --message-id ", &call.message_id),
        (" --client ", &client),
        (" --status ", &status),
        (" --since ", &call.since),
        (" --until ", &call.until),
        (" --host ", &call.host),
    ] {
        if let Some(value) = value {
            text += option;
            text += &shell_quote(&String::from_iter(value.trim().chars().take(VALUE_CHARS_MAX)));
        }
    }
    text
}
