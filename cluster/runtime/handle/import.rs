//! Applies changes of many rows, split into parts that fit into Raft log entries.

use mxfleet_state::recipients::RecipientsCommand;
use mxfleet_state::{Command, CommandError, CommandResult, Edit, Request};
use mxfleet_util::{Clock, block_in_place, codec, panics, random_id};

use crate::handle::Cluster;
use crate::node::propose::ProposeError;
use crate::timers;

/// The size limit of a batch of edits. Such a batch is sent within a heartbeat, and applied in a
/// few milliseconds.
const BATCH_BYTES: usize = 64 << 10;
/// The actor of the commands that stage parts of a list. The audit log shows only the final commit.
const UPLOADER: &str = "upload";

impl Cluster {
    /// Refuses a change that exceeds a customer's budget, before it costs every host a log entry.
    pub(super) async fn check_budget(
        &self,
        id: u128,
        command: &Command,
    ) -> Result<(), CommandError> {
        use Command::{Apply, Batch, Domain, Link, Recipients};
        if !matches!(command, Apply { .. } | Batch(_) | Domain(_) | Link(_) | Recipients(_)) {
            return Ok(());
        }
        let check = || {
            let checked =
                block_in_place(|| panics::contain(|| self.view().check_budget(id, command)));
            checked.map_err(|panic| CommandError::conflict(panic.to_string()))?
        };
        if check().is_ok() {
            return Ok(());
        }
        self.catch_up(timers::ANSWER_TIMEOUT).await;
        check()
    }

    /// Applies `edits` for a run of `mxfleet apply` with `source`, in order, in as few batches as
    /// fit the log. Stops at the first batch that is refused; earlier batches stay in effect.
    ///
    /// # Errors
    ///
    /// Fails if a batch cannot be committed, after one retry if there was no quorum or no outcome.
    /// Earlier batches stay in effect, and the failed batch may have been applied too.
    pub async fn edit(
        &self,
        edits: Vec<Edit>,
        source: Option<&str>,
        actor: &str,
        clock: &Clock,
    ) -> Result<CommandResult, ProposeError> {
        let (count, mut edits) = (edits.len() as u64, edits.into_iter().peekable());
        while let Some(first) = edits.next() {
            let size = |edit: &Edit| codec::size(edit).unwrap_or(usize::MAX);
            let (mut bytes, mut batch) = (size(&first), vec![first]);
            batch.extend(std::iter::from_fn(|| {
                edits.next_if(|edit| {
                    bytes = bytes.saturating_add(size(edit));
                    bytes <= BATCH_BYTES
                })
            }));
            let command = Command::Apply { source: source.map(str::to_owned), edits: batch };
            if let Err(refusal) = self.propose_with_retry(actor, clock, command).await? {
                return Ok(Err(refusal));
            }
        }
        Ok(Ok(count))
    }

    /// Applies all of `edits` or none, in the request that `request` builds from them. The parts of
    /// a recipient list are uploaded first. That upload must have the ID of the request, so that a
    /// repeated request finds the staged parts or is recognized as done.
    ///
    /// # Errors
    ///
    /// Fails if a part or the final request cannot be committed, for example without a quorum. Only
    /// after [`ProposeError::Unknown`] may the edits be in effect; retry with the same request ID.
    pub async fn edit_atomically(
        &self,
        edits: Vec<Edit>,
        clock: &Clock,
        request: impl Fn(Command) -> Request,
    ) -> Result<CommandResult, ProposeError> {
        let whole = request(Command::Batch(edits.clone()));
        if let Err(refusal) = self.check_budget(whole.id, &whole.command).await {
            return Ok(Err(refusal));
        }
        let is_part =
            |edit: &Edit| matches!(edit, Edit::Recipients(RecipientsCommand::Stage { .. }));
        let (parts, rest): (Vec<_>, Vec<_>) = edits.into_iter().partition(is_part);
        for part in parts {
            if let Err(refusal) = self.propose_with_retry(UPLOADER, clock, part.into()).await? {
                return Ok(Err(refusal));
            }
        }
        let command = <[Edit; 1]>::try_from(rest).map_or_else(Command::Batch, |[one]| one.into());
        self.propose(request(command)).await
    }

    /// Proposes a command, and retries once with the same request ID if there is no quorum or the
    /// outcome is unknown.
    async fn propose_with_retry(
        &self,
        actor: &str,
        clock: &Clock,
        command: Command,
    ) -> Result<CommandResult, ProposeError> {
        let request = Request::new(random_id(), actor, clock(), command);
        match self.propose(request.clone()).await {
            Err(ProposeError::NoQuorum) => self.propose(request).await,
            // Whatever prevents the retry, the first attempt may still have been applied.
            Err(unknown @ ProposeError::Unknown { .. }) => {
                self.propose(request).await.or(Err(unknown))
            }
            decided => decided,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use mxfleet_state::Route;
    use mxfleet_state::customers::{Customer, CustomerCommand, CustomerStatus};
    use mxfleet_state::domains::{Domain, DomainCommand};
    use mxfleet_util::UnixTime;

    use super::*;

    fn domain(name: &str) -> Domain {
        Domain::new(name, "acme", Route::Mx)
    }

    #[tokio::test]
    async fn a_repeated_upload_succeeds_and_does_not_block_others() {
        let (cluster, clock) = (Cluster::detached(), Arc::new(|| UnixTime::from_ms(1)) as Clock);
        let (id, contacts) = ("acme".to_owned(), Vec::new());
        let customer = Customer { name: id.clone(), id, contacts, status: CustomerStatus::Active };
        let rows = [
            Command::Customer(CustomerCommand::Add(customer)),
            Command::Domain(DomainCommand::Add(domain("a.test"))),
            Command::Domain(DomainCommand::Add(domain("b.test"))),
        ];
        for (id, command) in (1..).zip(rows) {
            cluster
                .propose(Request::new(id, "ops", UnixTime::from_ms(1), command))
                .await
                .unwrap()
                .unwrap();
        }
        let entries = ["jane".to_owned(), "bob".to_owned()];
        let upload = async |domain: &str, id: u128| {
            let request = |command| Request::new(id, "ops", UnixTime::from_ms(1), command);
            cluster
                .edit_atomically(
                    Edit::replace_recipients("acme", domain, &entries, id),
                    &clock,
                    request,
                )
                .await
                .unwrap()
        };
        for _ in 0..30 {
            assert_eq!(upload("a.test", 77).await, Ok(2));
        }
        assert_eq!(upload("b.test", 78).await, Ok(2));
        assert!(cluster.view().recipients().list("b.test").unwrap().has("jane"));
    }
}
