//! Finds the mail that has failed without a bounce, by the domain of the recipient.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use mxfleet_base::smtp::DsnKind;
use mxfleet_state::{HostId, OwnerId};
use rusqlite::{Connection, params};
use serde::{Deserialize, Serialize};

use super::{days, search, value};

/// The SQL condition that selects the DSNs of one kind about the recipients of a domain and owner.
const SELECTED: &str = "n.domain = ?1 AND n.kind = ?2 AND EXISTS (SELECT 1 FROM recipient r \
    WHERE r.message = n.message AND r.address = n.address AND r.owner = ?3)";
const COUNT: &str = "SELECT count(*), max(n.at) FROM notification n WHERE n.suppressed IS NOT NULL";
const NEWEST: &str = "SELECT n.at, n.message, s.value, a.value, n.reply, m.queue_id \
    FROM notification n JOIN address a ON a.id = n.address JOIN message m ON m.id = n.message \
    JOIN address s ON s.id = m.sender WHERE n.suppressed IS NOT NULL";

/// A query for the failed mail to some domains.
#[derive(Debug, Clone, Copy)]
pub struct FailureQuery<'a> {
    /// The domains of the recipients, each with its owner.
    pub domains: &'a [(&'a str, OwnerId)],
    /// The hosts that have left the fleet, whose trace logs on this host are searched too.
    pub inherited: &'a [HostId],
    /// The maximum length of the list of newest failures.
    pub newest_max: usize,
    /// Days that cannot be read within this time are left out.
    pub timeout: Duration,
}

/// The result of a [`FailureQuery`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Failures {
    /// The number of failures without a bounce, by domain.
    pub counts: BTreeMap<String, u64>,
    /// The newest failures, oldest first.
    pub newest: Vec<Failure>,
    /// The earliest day that was read completely, such as `2010-05-31`, or `None` if all days were.
    pub since: Option<String>,
}

/// A message that could not be delivered to a recipient.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// The time of the failure, in microseconds since 1970, UTC.
    pub at_us: u64,
    /// The queue ID of the message.
    pub id: String,
    /// The envelope sender; empty for the null reverse-path.
    pub from: String,
    /// The address of the recipient that failed.
    pub to: String,
    /// The last reply, and why the sender received no bounce.
    pub reply: String,
}

/// Runs `query` on the databases in `dirs`, from the newest day to the oldest.
pub(super) fn failures(
    dirs: impl Iterator<Item = PathBuf>,
    query: &FailureQuery<'_>,
) -> io::Result<Failures> {
    let deadline = Instant::now() + query.timeout;
    let mut failures = Failures::default();
    let mut first_day = String::new();
    let mut all = dirs.map(|dir| days::all(&dir)).collect::<io::Result<Vec<_>>>()?.concat();
    all.sort();
    // A day has one database for this host, and one for each host whose trace it has inherited.
    for (start_us, path) in all.into_iter().rev() {
        if Instant::now() >= deadline {
            failures.since = Some(first_day);
            break;
        }
        first_day = days::name(start_us);
        if let Err(error) =
            search::open(&path).and_then(|db| read(&db, start_us, query, &mut failures))
        {
            // An unreadable day is skipped: the other days are still useful, and the writer thread
            // reports damage.
            tracing::warn!(%error, "cannot read {}", path.display());
        }
    }
    failures.newest.sort_by_key(|failure| failure.at_us);
    failures.newest.drain(..failures.newest.len().saturating_sub(query.newest_max));
    Ok(failures)
}

fn read(
    db: &Connection,
    start_us: u64,
    query: &FailureQuery<'_>,
    failures: &mut Failures,
) -> rusqlite::Result<()> {
    // Without a transaction, each of the queries would lock the database again.
    let _snapshot = db.unchecked_transaction()?;
    let kind = value::dsn_code(DsnKind::Failed);
    let mut count = db.prepare(&format!("{COUNT} AND {SELECTED}"))?;
    let mut newest = db.prepare(&format!("{NEWEST} AND {SELECTED} ORDER BY n.id DESC LIMIT ?4"))?;
    let mut affected = Vec::new();
    for (name, owner) in query.domains {
        let Some(domain) = search::word_id(db, name)? else { continue };
        let selected = params![domain, kind, owner.number()];
        if let (counted, Some(last)) =
            count.query_row(selected, |row| <(u64, Option<u64>)>::try_from(row))?
        {
            *failures.counts.entry((*name).to_owned()).or_default() += counted;
            affected.push((Reverse(last), domain, *owner));
        }
    }
    // A customer may have thousands of domains, but the newest failures are in those that failed last.
    affected.sort_unstable();
    for (_, domain, owner) in affected.into_iter().take(query.newest_max) {
        let selected = params![domain, kind, owner.number(), query.newest_max];
        let found = newest.query_map(selected, |row| {
            let key = days::key_from_row_id(start_us, row.get(1)?)
                .map_or(String::new(), |id| id.to_string());
            Ok(Failure {
                at_us: start_us + row.get::<_, u64>(0)? * 1000,
                id: row.get::<_, Option<String>>(5)?.unwrap_or(key),
                from: row.get(2)?,
                to: row.get(3)?,
                reply: row.get(4)?,
            })
        })?;
        for failure in found {
            failures.newest.push(failure?);
        }
    }
    Ok(())
}
