//! Schedules a message that was just stored: one job for each of its destinations.

use std::sync::Arc;

use mxfleet_base::share::{Author, Party};
use mxfleet_base::telemetry::delivery_log::Acceptance;
use mxfleet_spool::Queued;
use mxfleet_state::settings;

use super::Engine;
use super::servers::connection_limit;
use super::suspended::log_suspended;
use crate::schedule::{Due, Flow, NewJob, Recipients};

impl Engine {
    pub(super) fn accept(self: &Arc<Self>, queued: Queued) {
        let envelope = Arc::clone(&queued.envelope);
        self.host.log.accepted(&Acceptance {
            id: &queued.id.to_string(),
            envelope: &envelope,
            bytes: queued.bytes,
        });
        let view = self.host.cluster.view();
        let (id, bytes) = (queued.id, queued.bytes);
        let due = if queued.hold.is_held() { Due::Held } else { Due::Fresh };
        let mut destinations = Vec::new();
        for (to, recipients) in envelope.by_destination(|_| true) {
            match to.routed_by(&view).and_then(|row| view.second_list_version(row)) {
                Some(_) => destinations.extend(envelope.by_route(&view, &to, &recipients)),
                None => destinations.push((to, recipients)),
            }
        }
        destinations.retain(|(_, recipients)| !recipients.is_empty());
        let delimiters = view.settings().get(settings::recipient::DELIMITER);
        let flows = destinations.iter().map(|(_, to)| Flow::of(&envelope, to, delimiters));
        let flows: Vec<Flow> = flows.collect();
        let (is_reputable, author) = (envelope.is_reputable(), Author::of(&envelope));
        let suspended = self.update(|state, now| {
            let (mut jobs, mut suspended) = (0, Vec::new());
            for ((destination, recipients), flow) in destinations.iter().zip(flows) {
                // Mail for a suspended destination gets no attempt, so the log shows at once why it
                // waits.
                let error = state.schedule.last_error(destination);
                if let Some(error) = error.filter(|_| !queued.hold.is_held()) {
                    suspended.push((recipients, error));
                }
                let Some(recipients) = Recipients::new(recipients) else { continue };
                let limit = connection_limit(&view, destination);
                let party = Party::of_mail(destination.owner(), author);
                let arrival = NewJob {
                    id,
                    destination,
                    recipients,
                    bytes,
                    flow,
                    is_reputable,
                    due,
                    limit,
                    party,
                };
                jobs += u32::from(state.schedule.add(arrival, now));
            }
            // The text is still in memory, so a first attempt that begins soon need not read the
            // disk.
            state.cache_message(queued, jobs, &destinations, now);
            suspended
        });
        // A mailbox may have moved since `view`, and the search for its mail have missed this one.
        if !self.host.cluster.view().domains().has_same_rows(view.domains()) {
            self.note_misrouted([id]);
        }
        for (recipients, error) in suspended {
            log_suspended(&self.host.log, id, &envelope, recipients, &error);
        }
    }
}
