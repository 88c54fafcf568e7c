//! Changes of many rows, in parts that fit the log.

use crate::codec;
use crate::handle::Cluster;
use crate::node::propose::ProposeError;
use crate::raft::time::Clock;
use crate::random::random_id;
use crate::state::{Command, Edit, Outcome, RecipientsCommand, Request};

/// Recipients per part. They have about 12 bytes each, and 255 at most.
const PART_RECIPIENTS: usize = 1500;
/// A batch of this size is sent within a heartbeat, and applied in a few milliseconds.
const BATCH_BYTES: usize = 64 << 10;
/// The actor of staged parts. The audit log does not show them, only the commit.
const UPLOADER: &str = "upload";

impl Edit {
    /// The commands that replace the recipients of a domain.
    pub fn of_list(domain: &str, entries: &[String]) -> Vec<Self> {
        let upload = random_id();
        let stages = (0..).zip(parts(entries)).map(|(part, entries)| {
            RecipientsCommand::Stage { upload, part, entries: entries.to_vec() }.into()
        });
        let mut edits: Vec<Self> = stages.collect();
        let (domain, parts) = (domain.to_owned(), u32::try_from(edits.len()).unwrap_or(u32::MAX));
        edits.push(RecipientsCommand::Commit { domain, upload, parts }.into());
        edits
    }
}

/// An empty list has one part as well.
fn parts(entries: &[String]) -> impl Iterator<Item = &[String]> {
    entries.chunks(PART_RECIPIENTS).chain(entries.is_empty().then_some(entries))
}

impl Cluster {
    /// Apply these commands in order, in as few batches as fit the log. It ends at the first batch
    /// that is refused; those before it stay in effect.
    pub async fn edit(
        &self,
        edits: Vec<Edit>,
        actor: &str,
        clock: &Clock,
    ) -> Result<Outcome, ProposeError> {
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
            if let Err(refusal) = self.decide(actor, clock, Command::Batch(batch)).await? {
                return Ok(Err(refusal));
            }
        }
        Ok(Ok(count))
    }

    /// Replace the recipients of a domain; the outcome is their number. `request` makes the request
    /// that commits them. Its ID must be `upload`, so that a repeated request finds the staged
    /// parts or is recognized as done.
    pub async fn set_recipients(
        &self,
        domain: &str,
        entries: &[String],
        upload: u128,
        clock: &Clock,
        request: impl FnOnce(Command) -> Request,
    ) -> Result<Outcome, ProposeError> {
        let mut parts = 0;
        for entries in self::parts(entries) {
            let entries = entries.to_vec();
            let command =
                Command::Recipients(RecipientsCommand::Stage { upload, part: parts, entries });
            if let Err(refusal) = self.decide(UPLOADER, clock, command).await? {
                return Ok(Err(refusal));
            }
            parts += 1;
        }
        let domain = domain.to_owned();
        self.propose(request(Command::Recipients(RecipientsCommand::Commit {
            domain,
            upload,
            parts,
        })))
        .await
    }

    /// Apply a command; if the outcome is unknown, retry once with the same ID.
    async fn decide(
        &self,
        actor: &str,
        clock: &Clock,
        command: Command,
    ) -> Result<Outcome, ProposeError> {
        let request = Request::new(random_id(), actor, clock(), command);
        match self.propose(request.clone()).await {
            Err(ProposeError::Unknown { .. } | ProposeError::NoQuorum) => {
                self.propose(request).await
            }
            decided => decided,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::state::{Customer, CustomerCommand, CustomerStatus, Domain, DomainCommand, Route};

    fn domain(name: &str) -> Domain {
        Domain::new(name, "acme", Route::Mx)
    }

    #[tokio::test]
    async fn a_repeated_upload_succeeds_and_does_not_block_others() {
        let (cluster, clock) = (Cluster::detached(), Arc::new(|| 1_u64) as Clock);
        let (id, contacts) = ("acme".to_owned(), Vec::new());
        let customer = Customer { name: id.clone(), id, contacts, status: CustomerStatus::Active };
        let rows = [
            Command::Customer(CustomerCommand::Add(customer)),
            Command::Domain(DomainCommand::Add(domain("a.test"))),
            Command::Domain(DomainCommand::Add(domain("b.test"))),
        ];
        for (id, command) in (1..).zip(rows) {
            cluster.propose(Request::new(id, "ops", 1, command)).await.unwrap().unwrap();
        }
        let entries = ["jane".to_owned(), "bob".to_owned()];
        let upload = async |domain: &str, id: u128| {
            let request = |command| Request::new(id, "ops", 1, command);
            cluster.set_recipients(domain, &entries, id, &clock, request).await.unwrap()
        };
        for _ in 0..30 {
            assert_eq!(upload("a.test", 77).await, Ok(2));
        }
        assert_eq!(upload("b.test", 78).await, Ok(2));
        assert!(cluster.view().recipients().list("b.test").unwrap().has("jane"));
    }
}
