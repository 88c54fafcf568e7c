//! Searches the rejected recipients of one day. During attacks, rejections are only counted,
//! without sender and recipient.

use std::fmt::Write as _;

use mxfleet_base::smtp::AddressSearch;
use mxfleet_state::OwnerId;
use rusqlite::types::Value;
use rusqlite::{Row, params, params_from_iter};

use super::super::record::{CountedOnly, Filter, TraceRow, TraceStatus};
use super::super::rejections::ANY;
use super::super::value;
use super::addresses::begins_with;
use super::messages::Search;
use super::{sql_list, word_id};

/// The number of SQL parameters before those of the filter: the start and end of the time range.
const FIXED_PARAMETERS: usize = 2;
const SENDER_INDEX: &str = "rejection_sender";

impl Search<'_> {
    /// Returns the newest rejections that match the filter.
    pub(super) fn rejections(&self) -> rusqlite::Result<Vec<TraceRow>> {
        if self.recipients.as_ref().is_some_and(|recipients| recipients.ids.is_empty()) {
            return Ok(Vec::new());
        }
        let mut sql = format!(
            "SELECT r.last, s.value, a.value, r.reply, r.client, r.count, w.value \
             FROM rejection r INDEXED BY {} CROSS JOIN word s ON s.id = r.sender \
             CROSS JOIN word w ON w.id = r.reason LEFT JOIN address a ON a.id = r.recipient \
             WHERE r.last >= ?1 AND r.first < ?2",
            self.rejection_index()
        );
        let mut values = Vec::new();
        // Writing to a String cannot fail.
        if let Some(senders) = &self.senders {
            // A row for several senders records only their domain.
            let is_meant = if let AddressSearch::Mailbox { local, domain, .. } = &senders.search {
                values.extend([local, domain].map(|text| Value::Text(text.clone())));
                let (local, domain) = (values.len() - 1, values.len());
                let begins = begins_with("s.value", &format!("?{}", local + FIXED_PARAMETERS));
                let is_mailbox = senders.condition("s.value");
                format!("(s.value = ?{} OR {begins} AND {is_mailbox})", domain + FIXED_PARAMETERS)
            } else {
                senders.condition("iif(instr(s.value, '@') OR s.value = '', '', '@') || s.value")
            };
            let _ = match self.rejection_index() {
                SENDER_INDEX => {
                    write!(sql, " AND r.sender IN (SELECT id FROM word s WHERE {is_meant})")
                }
                _ => write!(sql, " AND {is_meant}"),
            };
            let _ = write!(sql, " AND s.value <> '{ANY}' AND s.value NOT LIKE '(erased%'");
        }
        if let Some(recipients) = &self.recipients {
            if recipients.is_cut {
                let _ = write!(sql, " AND {}", recipients.condition("a.value"));
            } else {
                let _ = write!(sql, " AND r.recipient IN ({})", sql_list(&recipients.ids));
            }
        }
        if let Some(owner) = self.filter.owner {
            let _ = write!(sql, " AND r.owner = {owner}");
        }
        if let Some(client) = self.filter.client {
            values.push(Value::Blob(value::encode_ip(client)));
            let _ = write!(sql, " AND r.client = ?{}", values.len() + FIXED_PARAMETERS);
        }
        let _ = write!(sql, " ORDER BY r.last DESC LIMIT {}", self.filter.limit);
        let bound = self.period().into_iter().chain(values);
        let mut statement = self.db.prepare(&sql)?;
        let rows = statement.query_map(params_from_iter(bound), |row| self.rejection(row))?;
        rows.collect()
    }

    /// Returns the name of the most selective index. A customer's search reads no rejections of
    /// other customers, except for the very recipients that it names.
    fn rejection_index(&self) -> &'static str {
        match self.filter {
            _ if self.recipients.as_ref().is_some_and(|to| !to.is_cut) => "rejection_recipient",
            Filter { owner: Some(_), .. } => "rejection_owner",
            Filter { client: Some(_), .. } => "rejection_client",
            Filter { from: Some(_), .. } => SENDER_INDEX,
            Filter { .. } => "rejection_last",
        }
    }

    /// Returns the period of the rejections that were only counted and may include the searched
    /// address.
    pub(super) fn counted_only(&self) -> rusqlite::Result<Option<CountedOnly>> {
        let Filter { from, to, owner, client, .. } = self.filter;
        let Some(any) = word_id(self.db, ANY)?.filter(|_| from.is_some() || to.is_some()) else {
            return Ok(None);
        };
        // `GLOB` is needed because the recorded domain may be a wildcard. A partial address is not
        // compared, since it may be in any domain.
        let sql = "SELECT min(first), max(last) FROM rejection r INDEXED BY rejection_sender \
            LEFT JOIN address a ON a.id = r.recipient WHERE sender = ?3 \
            AND last >= ?1 AND first < ?2 AND (?4 IS NULL OR client IS NULL OR client = ?4) \
            AND (?5 IS NULL OR owner = ?5) AND (?6 IS NULL OR a.value IS NULL OR ?6 GLOB a.value)";
        let to =
            to.as_deref().filter(|to| value::is_complete_address(to)).map(value::stored_address);
        let ([since, until], client) = (self.period(), client.map(value::encode_ip));
        let values = params![since, until, any, client, owner.map(OwnerId::number), to];
        let at = |ms: Option<u64>| ms.map(|ms| self.start_us + ms * 1000);
        self.db.query_row(sql, values, |row| {
            let period = at(row.get(0)?).zip(at(row.get(1)?));
            Ok(period.map(|(since_us, until_us)| CountedOnly { since_us, until_us }))
        })
    }

    /// Returns the filter's time range in milliseconds since the start of the day.
    fn period(&self) -> [Value; 2] {
        let period = [self.filter.since_us, self.filter.until_us.unwrap_or(u64::MAX)];
        period.map(|at_us| Value::Integer(self.ms_of_day(at_us)))
    }

    fn ms_of_day(&self, at_us: u64) -> i64 {
        i64::try_from(at_us.saturating_sub(self.start_us) / 1000).unwrap_or(i64::MAX)
    }

    fn rejection(&self, row: &Row<'_>) -> rusqlite::Result<TraceRow> {
        let (sender, reply): (String, String) = (row.get(1)?, row.get(3)?);
        let to: Option<String> = row.get(2)?;
        let from = match (&to, sender.as_str()) {
            (None, _) | (_, ANY) => ANY.to_owned(),
            (Some(_), sender) if sender.is_empty() || sender.contains(['@', '(']) => {
                sender.to_owned()
            }
            (Some(_), domain) => format!("*@{domain}"),
        };
        Ok(TraceRow {
            at_us: self.start_us + row.get::<_, u64>(0)? * 1000,
            id: None,
            from,
            to,
            orig_to: None,
            status: TraceStatus::Rejected,
            updated_us: None,
            server: None,
            reply: Some(if reply.is_empty() { row.get(6)? } else { reply }),
            client: value::decode_ip(row.get(4)?),
            count: row.get(5)?,
            notifications: Vec::new(),
            is_queued: false,
            is_held: false,
            size: None,
            score: None,
            is_spam: false,
            possible_duplicate: None,
        })
    }
}
