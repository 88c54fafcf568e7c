//! Searches the messages in the trace database of one day.

use std::cmp::Reverse;
use std::fmt::Write as _;

use mxfleet_base::smtp::AddressSearch;
use rusqlite::types::Value;
use rusqlite::{Connection, Row, params_from_iter};

use super::super::record::{Filter, TraceRow, TraceStatus};
use super::super::{days, findings, notifications, value};
use super::addresses::{COUNT_MAX, MatchingAddresses};
use super::sql_list;

/// The number of SQL parameters before those of the filter: the index key and the range of row IDs.
const FIXED_PARAMETERS: usize = 3;
/// The key expression for the partial index that omits delivered mail ([`TraceStatus::code`] 2), which
/// is most mail.
const UNDELIVERED_INDEX_KEY: &str = "r.status <> 2 AND r.status";

/// A search in one day's database, with the filter's addresses already resolved.
pub(super) struct Search<'a> {
    pub(super) db: &'a Connection,
    pub(super) start_us: u64,
    pub(super) filter: &'a Filter,
    pub(super) senders: Option<MatchingAddresses>,
    pub(super) recipients: Option<MatchingAddresses>,
}

/// The query plan of a search for messages.
enum Plan {
    /// The search looks up the given values in each of these indexed columns.
    Index(Vec<(&'static str, Vec<Value>)>),
    /// The search reads all messages, newest first.
    Scan,
}

/// A matching message and recipient, with their row IDs in the database.
struct Match {
    message: i64,
    number: i64,
    address: i64,
    row: TraceRow,
}

impl<'a> Search<'a> {
    pub(super) fn new(
        db: &'a Connection,
        start_us: u64,
        filter: &'a Filter,
    ) -> rusqlite::Result<Self> {
        let find = |text: &Option<String>, function| {
            let search = text.as_deref().map(|text| AddressSearch::new(text, &filter.delimiters));
            search.map(|search| MatchingAddresses::find(db, search, function)).transpose()
        };
        let senders = find(&filter.from, "is_sender")?;
        let recipients = find(&filter.to, "is_recipient")?;
        Ok(Self { db, start_us, filter, senders, recipients })
    }

    /// Returns the newest messages that match the filter, with one row for each recipient.
    pub(super) fn messages(&self) -> rusqlite::Result<Vec<TraceRow>> {
        let is_impossible = |addresses: &Option<MatchingAddresses>| {
            addresses.as_ref().is_some_and(|a| a.ids.is_empty())
        };
        if is_impossible(&self.senders) || is_impossible(&self.recipients) {
            return Ok(Vec::new());
        }
        let mut found = Vec::new();
        match self.plan()? {
            Plan::Scan => self.read("?1 IS NULL", &[Value::Null], &mut found)?,
            Plan::Index(columns) => {
                for (column, keys) in columns {
                    self.read(&format!("{column} = ?1"), &keys, &mut found)?;
                }
            }
        }
        keep_newest(&mut found, self.filter.limit);
        let with_notifications = |found: Match| {
            let Match { message, address, row, .. } = found;
            let notifications = notifications::find(self.db, self.start_us, message, address)?;
            Ok(TraceRow { notifications, ..row })
        };
        found.into_iter().map(with_notifications).collect()
    }

    fn plan(&self) -> rusqlite::Result<Plan> {
        if let Some(message_id) = &self.filter.message_id {
            let hash = Value::Integer(value::message_id_hash(message_id));
            return Ok(Plan::Index(vec![("m.message_id_hash", vec![hash])]));
        }
        let mut plan = (COUNT_MAX, Plan::Scan);
        let recipients =
            [("recipient", "address", "r.address"), ("recipient", "original", "r.original")];
        let senders = [("message", "sender", "m.sender"), ("message", "author", "m.author")];
        for (addresses, columns) in [(&self.senders, senders), (&self.recipients, recipients)] {
            let Some(addresses) = addresses else { continue };
            let count = addresses.count(self.db, columns.map(|(table, name, _)| (table, name)))?;
            // The index entries of a single address need no sorting, so the newest rows are found
            // at once.
            let is_quick = !addresses.is_cut && addresses.ids.len() == 1;
            if count < plan.0 || (is_quick && matches!(plan.1, Plan::Scan)) {
                let keys = columns.map(|(_, _, column)| (column, integers(&addresses.ids)));
                plan = (count, Plan::Index(keys.into()));
            }
        }
        if !matches!(plan.1, Plan::Scan) {
            return Ok(plan.1);
        }
        if let Some(client) = self.filter.client {
            let client = Value::Blob(value::encode_ip(client));
            return Ok(Plan::Index(vec![("m.client", vec![client])]));
        }
        if let Some(owner) = self.filter.owner {
            return Ok(Plan::Index(vec![("r.owner", integers(&[owner.number().cast_signed()]))]));
        }
        match self.filter.status.as_slice() {
            [] => Ok(Plan::Scan),
            status if status.contains(&TraceStatus::Delivered) => Ok(Plan::Scan),
            _ => Ok(Plan::Index(vec![(UNDELIVERED_INDEX_KEY, integers(&self.status_codes()))])),
        }
    }

    fn status_codes(&self) -> Vec<i64> {
        self.filter.status.iter().map(|status| status.code()).collect()
    }

    /// Adds to `found` the newest matches for the SQL condition `key`, run once for each of `keys`.
    fn read(&self, key: &str, keys: &[Value], found: &mut Vec<Match>) -> rusqlite::Result<()> {
        // With `CROSS JOIN`, SQLite reads the left table first, so that must be the indexed table.
        let (tables, order) = match key.starts_with("r.") {
            true => ("recipient r CROSS JOIN message m ON m.id = r.message", "r.message"),
            false => ("message m CROSS JOIN recipient r ON r.message = m.id", "m.id"),
        };
        let limit = self.filter.limit;
        let mut sql = format!(
            "SELECT m.id, s.value, a.value, r.status, iif(r.count, r.last, NULL), w.value, \
             r.reply, m.client, r.number, r.address, o.value, max(r.dsn, ( \
             SELECT ifnull(max(dsn), 0) FROM attempt WHERE message = m.id AND number = r.number)), \
             m.queue_id, m.bytes, m.authentication FROM {tables} \
             LEFT JOIN address o ON o.id = r.original \
             JOIN address s ON s.id = m.sender JOIN address a ON a.id = r.address \
             LEFT JOIN address u ON u.id = m.author LEFT JOIN word w ON w.id = r.server \
             WHERE {order} >= ?2 AND {order} <= ?3 AND {key}"
        );
        let mut values = Vec::new();
        self.conditions(&mut sql, &mut values);
        let _ = write!(sql, " ORDER BY {order} DESC LIMIT {limit}"); // cannot fail
        let mut statement = self.db.prepare(&sql)?;
        let until_us = self.filter.until_us.unwrap_or(u64::MAX);
        let last = days::first_row(self.start_us, until_us);
        let mut first = days::first_row(self.start_us, self.filter.since_us);
        for key in keys {
            let bound = [key.clone(), Value::Integer(first), Value::Integer(last)];
            let bound = params_from_iter(bound.into_iter().chain(values.iter().cloned()));
            for row in statement.query_map(bound, |row| self.decode_match(row))? {
                found.push(row?);
            }
            if found.len() >= 2 * limit.max(1) {
                keep_newest(found, limit);
                if let Some(last) = found.last().filter(|_| found.len() == limit) {
                    first = last.message; // older rows cannot be among the results any more
                }
            }
        }
        Ok(())
    }

    /// Appends all conditions of the filter to `sql`, even the one that the index already
    /// satisfies.
    fn conditions(&self, sql: &mut String, values: &mut Vec<Value>) {
        // Writing to a String cannot fail.
        if let Some(senders) = &self.senders {
            let (sender, author) = (senders.condition("s.value"), senders.condition("u.value"));
            let _ = write!(sql, " AND ({sender} OR {author})");
        }
        if let Some(recipients) = &self.recipients {
            let (to, given) = (recipients.condition("a.value"), recipients.condition("o.value"));
            let _ = write!(sql, " AND ({to} OR {given})");
        }
        if let Some(owner) = self.filter.owner {
            // The unary plus keeps SQLite from preferring the owner index to the index that `plan`
            // chose.
            let _ = write!(sql, " AND +r.owner = {owner}");
        }
        if let Some(client) = self.filter.client {
            values.push(Value::Blob(value::encode_ip(client)));
            let _ = write!(sql, " AND m.client = ?{}", values.len() + FIXED_PARAMETERS);
        }
        if let Some(message_id) = &self.filter.message_id {
            values.push(Value::Text(value::message_id(message_id).to_owned()));
            let _ = write!(
                sql,
                " AND {} = ?{}",
                value::MESSAGE_ID_SQL,
                values.len() + FIXED_PARAMETERS
            );
        }
        if !self.filter.status.is_empty() {
            let _ = write!(sql, " AND r.status IN ({})", sql_list(&self.status_codes()));
        }
    }

    fn decode_match(&self, row: &Row<'_>) -> rusqlite::Result<Match> {
        let message = row.get(0)?;
        let id = days::key_from_row_id(self.start_us, message);
        let findings = findings::decode(row.get(14)?);
        let trace_row = TraceRow {
            at_us: id.map_or(0, |id| id.micros()),
            id: row.get::<_, Option<String>>(12)?.or_else(|| id.map(|id| id.to_string())),
            from: row.get(1)?,
            to: Some(row.get(2)?),
            orig_to: row.get(10)?,
            status: TraceStatus::from_code(row.get(3)?).unwrap_or(TraceStatus::Queued),
            updated_us: row.get::<_, Option<u64>>(4)?.map(|ms| self.start_us + ms * 1000),
            server: value::decode_server(row.get_ref(5)?.as_str_or_null()?).0,
            reply: row.get(6)?,
            client: value::decode_ip(row.get(7)?),
            size: row.get(13)?,
            score: findings.score,
            is_spam: findings.is_spam,
            count: 1,
            notifications: Vec::new(),
            is_queued: false,
            is_held: false,
            possible_duplicate: value::duplicate_of(row.get(11)?),
        };
        Ok(Match { message, number: row.get(8)?, address: row.get(9)?, row: trace_row })
    }
}

/// Keeps the newest `limit` matches without duplicates, such as a message found by sender and by
/// author.
fn keep_newest(found: &mut Vec<Match>, limit: usize) {
    found.sort_unstable_by_key(|found| (Reverse(found.message), found.number));
    found.dedup_by_key(|found| (found.message, found.number));
    found.truncate(limit);
}

fn integers(ids: &[i64]) -> Vec<Value> {
    ids.iter().copied().map(Value::Integer).collect()
}
