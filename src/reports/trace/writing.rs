//! Writes records into the database of a day.

mod replay;

use std::collections::HashMap;

use mxfleet_base::smtp::DsnKind;
use mxfleet_state::OwnerId;
use rusqlite::{CachedStatement, OptionalExtension as _, Transaction, params};

use super::address_list::NewAddresses;
use super::batch::{AttemptResult, Change, DayRecords, Notified};
use super::record::TraceStatus;
use super::rejections::RejectionRow;
use super::{days, value};

/// Counts a result that equals the recipient's last one, so that days of retries take little space.
const COUNT_REPEATED_RESULT: &str = "UPDATE recipient \
    SET first = iif(count = 0, ?3, first), last = ?3, count = count + 1 \
    WHERE message = ?1 AND number = ?2 AND status = ?4 AND server IS ?5 AND reply = ?6";
/// Copies a recipient's last result to the table `attempt` before it is replaced.
const ARCHIVE_LAST_RESULT: &str = "INSERT OR IGNORE INTO attempt \
    (message, number, first, last, count, status, dsn, server, reply) \
    SELECT message, number, first, last, count, status, dsn, server, reply FROM recipient \
    WHERE message = ?1 AND number = ?2 AND count > 0";
const SET_LAST_RESULT: &str = "UPDATE recipient \
    SET status = ?3, first = ?4, last = ?4, count = ?8, dsn = ?5, server = ?6, reply = ?7 \
    WHERE message = ?1 AND number = ?2";
/// Tests whether another host's result advances a recipient: from queued (0) to deferred (1), or
/// from either to final. Other results are ignored, because a host gets back messages that it could
/// not transfer, and knows more about its own attempts.
const ADVANCES_STATUS: &str = "SELECT 1 FROM recipient \
    WHERE message = ?1 AND number = ?2 AND status < 2 AND status < ?3";
const ADD_MESSAGE: &str = "INSERT OR IGNORE INTO message (id, sender, author, author_name, client, \
    helo, tls, bytes, message_id, message_id_hash, authentication, queue_id) \
    VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)";
const ADD_RECIPIENT: &str = "INSERT OR IGNORE INTO recipient (message, number, address, status, \
    first, last, count, dsn, server, reply, original, wildcard, owner) \
    VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)";
const FIND_DELIVERED: &str =
    "SELECT number FROM recipient WHERE message = ? AND address = ? AND status = ?";
const ADD_NOTIFICATION: &str = "INSERT INTO notification \
    (message, address, domain, at, kind, suppressed, dsn, reply) VALUES (?, ?, ?, ?, ?, ?, ?, ?)";
const ADD_REJECTION: &str = "INSERT INTO rejection \
    (recipient, client, sender, reason, first, last, count, reply, owner) \
    VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9) \
    ON CONFLICT DO UPDATE SET last = ?6, count = count + ?7, reply = ?8";
const FIND_WILDCARD: &str =
    "SELECT wildcard FROM recipient WHERE message = ? AND address = ? AND wildcard IS NOT NULL";

/// A cache of the row IDs of recently used entries in the tables `address` and `word`.
pub(super) struct IdCache {
    addresses: HashMap<String, i64>,
    words: HashMap<String, i64>,
    bytes: usize,
    /// The size at which the cache is cleared.
    bytes_max: usize,
}

/// The memory that a cache entry needs besides its text, in a hash table that has just grown.
const ENTRY_OVERHEAD_BYTES: usize = 96;

impl IdCache {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { addresses: HashMap::new(), words: HashMap::new(), bytes: 0, bytes_max }
    }

    pub(super) fn clear(&mut self) {
        *self = Self::new(self.bytes_max);
    }

    /// Accounts for a new entry `name`, and first clears the cache if it is full.
    fn reserve(&mut self, name: &str) -> &mut Self {
        if self.bytes >= self.bytes_max {
            self.clear();
        }
        self.bytes += ENTRY_OVERHEAD_BYTES + name.len();
        self
    }
}

/// Writes records to a day's database within one transaction.
pub(super) struct RecordWriter<'a> {
    db: &'a Transaction<'a>,
    add_message: CachedStatement<'a>,
    add_recipient: CachedStatement<'a>,
    names: &'a mut IdCache,
    added: NewAddresses,
    /// The start of the database's day, in microseconds since 1970, UTC.
    start_us: u64,
}

impl<'a> RecordWriter<'a> {
    pub(super) fn new(
        db: &'a Transaction<'a>,
        names: &'a mut IdCache,
        start_us: u64,
    ) -> rusqlite::Result<Self> {
        let add_message = db.prepare_cached(ADD_MESSAGE)?;
        let add_recipient = db.prepare_cached(ADD_RECIPIENT)?;
        Ok(Self { db, add_message, add_recipient, names, added: NewAddresses::default(), start_us })
    }

    pub(super) fn write_all(mut self, records: &DayRecords) -> rusqlite::Result<()> {
        for change in &records.changes {
            self.change(days::row_id(change.id), change)?;
        }
        for notified in &records.notified {
            self.notified(notified)?;
        }
        for rejection in &records.rejections {
            self.rejection(ADD_REJECTION, rejection)?;
        }
        self.added.write(self.db)
    }

    fn intern_address(&mut self, value: &str) -> rusqlite::Result<i64> {
        let value = value::stored_address(value);
        if let Some(id) = self.names.addresses.get(&*value) {
            return Ok(*id);
        }
        let find = "SELECT id FROM address WHERE value = ?";
        let found =
            self.db.prepare_cached(find)?.query_row([&value], |row| row.get(0)).optional()?;
        let id = match found {
            Some(id) => id,
            None => {
                let domain = value.rsplit_once('@').map(|(_, domain)| domain);
                let domain = self.intern_word(domain)?;
                let add = "INSERT INTO address (value, domain) VALUES (?, ?)";
                let id = self.db.prepare_cached(add)?.insert(params![value, domain])?;
                self.added.add(self.db, id, &value)?;
                id
            }
        };
        self.names.reserve(&value).addresses.insert(value.into_owned(), id);
        Ok(id)
    }

    fn intern_word(&mut self, value: Option<&str>) -> rusqlite::Result<Option<i64>> {
        let Some(value) = value else { return Ok(None) };
        if let Some(id) = self.names.words.get(value) {
            return Ok(Some(*id));
        }
        let find = "SELECT id FROM word WHERE value = ?";
        let found =
            self.db.prepare_cached(find)?.query_row([value], |row| row.get(0)).optional()?;
        let id = match found {
            Some(id) => id,
            None => {
                let add = "INSERT INTO word (value) VALUES (?)";
                self.db.prepare_cached(add)?.insert([value])?
            }
        };
        self.names.reserve(value).words.insert(value.to_owned(), id);
        Ok(Some(id))
    }

    fn ms_of_day(&self, at_us: u64) -> i64 {
        i64::try_from(at_us.saturating_sub(self.start_us) / 1000).unwrap_or(i64::MAX)
    }

    fn change(&mut self, row: i64, change: &Change) -> rusqlite::Result<()> {
        let mut results = change.results.as_slice();
        if change.accepted.is_some() || !change.earlier.is_empty() {
            results = self.insert_message(row, change, results)?;
        }
        self.add_earlier_results(row, &change.earlier)?;
        for result in results {
            // A missing message is added here: the record of its acceptance may be lost, or on
            // another host.
            if !self.add_result(row, result)? {
                self.insert_message(row, change, &[])?;
                self.add_result(row, result)?;
            }
        }
        Ok(())
    }

    /// Records the results from other hosts that advance the status of a recipient.
    fn add_earlier_results(&mut self, row: i64, results: &[AttemptResult]) -> rusqlite::Result<()> {
        for earlier in results {
            let recipient = params![row, earlier.recipient, earlier.outcome.code()];
            if self.db.prepare_cached(ADVANCES_STATUS)?.exists(recipient)? {
                self.replace_result(row, earlier, 0)?;
            }
        }
        Ok(())
    }

    /// Inserts a message and its recipients. A sole recipient is inserted with its first result.
    /// Returns the results that remain to be written.
    fn insert_message<'r>(
        &mut self,
        row: i64,
        change: &Change,
        results: &'r [AttemptResult],
    ) -> rusqlite::Result<&'r [AttemptResult]> {
        let (head, recipients) = (&change.head, &change.head.to);
        // An empty text is stored as NULL: trace logs blank the texts that contained an erased
        // address.
        let [name, message_id, fields] = [&head.author_name, &head.message_id, &head.fields]
            .map(|text| text.as_deref().filter(|text| !text.is_empty()));
        let sender = self.intern_address(&head.from)?;
        let author =
            head.author.as_deref().map(|author| self.intern_address(author)).transpose()?;
        let (helo, tls) =
            (self.intern_word(head.helo.as_deref())?, self.intern_word(head.tls.as_deref())?);
        let is_added = self.add_message.execute(params![
            row,
            sender,
            author,
            name,
            head.client.map(value::encode_ip),
            helo,
            tls,
            change.accepted,
            message_id,
            message_id.map(value::message_id_hash),
            fields,
            change.queue_id.map(|id| id.to_string()),
        ])? > 0;
        let (first, rest) = match results {
            [first, rest @ ..] if is_added && recipients.len() == 1 => (Some(first), rest),
            _ => (None, results),
        };
        let first = match first {
            Some(first) => Some((first, self.intern_word(first.server.as_deref())?)),
            None => None,
        };
        for (number, recipient) in recipients.iter().enumerate() {
            let address = self.intern_address(&recipient.address)?;
            let original =
                recipient.original.as_deref().map(|to| self.intern_address(to)).transpose()?;
            let wildcard = self.intern_word(recipient.wildcard.as_deref())?;
            let at = first.map(|(first, _)| self.ms_of_day(first.at_us));
            self.add_recipient.execute(params![
                row,
                number,
                address,
                first.map_or(TraceStatus::Queued, |(first, _)| first.outcome).code(),
                at,
                at,
                i64::from(first.is_some()),
                first.map(|(first, _)| first.code),
                first.and_then(|(_, server)| server),
                first.map(|(first, _)| first.reply.as_str()),
                original,
                wildcard,
                recipient.owner.map(OwnerId::number),
            ])?;
        }
        Ok(rest)
    }

    /// Records the result of an attempt. Returns `false` if the database lacks the message.
    fn add_result(&mut self, row: i64, result: &AttemptResult) -> rusqlite::Result<bool> {
        let AttemptResult { recipient, at_us, outcome, reply, .. } = result;
        let (at, server) = (self.ms_of_day(*at_us), self.intern_word(result.server.as_deref())?);
        let repeated = params![row, recipient, at, outcome.code(), server, reply];
        Ok(self.db.prepare_cached(COUNT_REPEATED_RESULT)?.execute(repeated)? > 0
            || self.replace_result(row, result, 1)?)
    }

    /// Replaces a recipient's last result, with `count` as the number of attempts on this host.
    /// Returns `false` if the database lacks the message.
    fn replace_result(
        &mut self,
        row: i64,
        result: &AttemptResult,
        count: i64,
    ) -> rusqlite::Result<bool> {
        let AttemptResult { recipient, at_us, outcome, reply, .. } = result;
        let (at, server) = (self.ms_of_day(*at_us), self.intern_word(result.server.as_deref())?);
        self.db.prepare_cached(ARCHIVE_LAST_RESULT)?.execute(params![row, recipient])?;
        let (status, dsn) = (outcome.code(), result.code);
        let result = params![row, recipient, status, at, dsn, server, reply, count];
        Ok(self.db.prepare_cached(SET_LAST_RESULT)?.execute(result)? > 0)
    }

    fn notified(&mut self, notified: &Notified) -> rusqlite::Result<()> {
        let Notified { id, to, dsn, notification } = notified;
        let (row, address) = (days::row_id(*id), self.intern_address(to)?);
        // An address that was erased from a trace log has no domain.
        let domain = value::stored_domain(to.rsplit_once('@').map_or(to, |(_, domain)| domain));
        let mut find = self.db.prepare_cached(FIND_WILDCARD)?;
        let wildcard: Option<i64> = find.query_row([row, address], |row| row.get(0)).optional()?;
        self.db.prepare_cached(ADD_NOTIFICATION)?.execute(params![
            row,
            address,
            wildcard.or(self.intern_word(Some(&domain))?),
            self.ms_of_day(notification.at_us),
            value::dsn_code(notification.kind),
            self.intern_word(notification.suppressed.as_deref())?,
            notification.dsn,
            notification.reply,
        ])?;
        if notification.kind != DsnKind::Failed {
            return Ok(());
        }
        // A server may accept a message and bounce it later, which turns a delivery into a failure.
        let delivered = params![row, address, TraceStatus::Delivered.code()];
        let mut find = self.db.prepare_cached(FIND_DELIVERED)?;
        if let Some(recipient) = find.query_row(delivered, |row| row.get(0)).optional()? {
            let is_bounced = notification.suppressed.is_none();
            self.add_result(
                row,
                &AttemptResult {
                    recipient,
                    at_us: notification.at_us,
                    outcome: if is_bounced { TraceStatus::Bounced } else { TraceStatus::Failed },
                    code: value::result_code(*dsn, None),
                    repeated: None,
                    server: None,
                    reply: format!("returned later by the server: {}", notification.reply),
                },
            )?;
        }
        Ok(())
    }

    fn rejection(&mut self, sql: &str, rejection: &RejectionRow) -> rusqlite::Result<()> {
        let RejectionRow { recipient, sender, reason, reply, count, .. } = rejection;
        let recipient = match recipient {
            Some(recipient) => Some(self.intern_address(recipient)?),
            None => None,
        };
        let values = params![
            recipient,
            rejection.client.map(value::encode_ip),
            self.intern_word(Some(sender))?,
            self.intern_word(Some(reason))?,
            self.ms_of_day(rejection.first_us),
            self.ms_of_day(rejection.last_us),
            i64::try_from(*count).unwrap_or(i64::MAX),
            reply,
            rejection.owner.map_or(0, OwnerId::number),
        ];
        self.db.prepare_cached(sql)?.execute(values)?;
        Ok(())
    }
}
