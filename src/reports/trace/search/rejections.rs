//! Finds rejected recipients of one day. Those of attacks were only counted, without sender and
//! recipient.

use std::fmt::Write as _;

use rusqlite::types::Value;
use rusqlite::{Row, params_from_iter};

use super::super::record::{Outcome, TraceRow};
use super::super::value;
use super::list;
use super::messages::Search;

/// Parameters before those of the conditions: the range of times.
const FIXED: usize = 2;

impl Search<'_> {
    /// The newest rejections.
    pub(super) fn rejections(&self) -> rusqlite::Result<Vec<TraceRow>> {
        let mut sql = "SELECT r.last, s.value, a.value, r.reply, r.client, r.count, w.value \
             FROM rejection r JOIN word s ON s.id = r.sender JOIN word w ON w.id = r.reason \
             LEFT JOIN address a ON a.id = r.recipient WHERE r.last >= ?1 AND r.first < ?2"
            .to_owned();
        let mut values = Vec::new();
        // Writing to a String cannot fail.
        if let Some(from) = &self.filter.from {
            // Of several senders in one domain, only that is recorded.
            let domain = from.rsplit_once('@').map_or(&**from, |(_, domain)| domain);
            let forms = [value::stored_address(from), value::stored_domain(domain)];
            values.extend(forms.map(|form| Value::Text(form.into_owned())));
            let (text, domain) = (values.len() + FIXED - 1, values.len() + FIXED);
            let own = "substr(s.value, instr(s.value, '@') + 1)";
            let _ = if value::is_whole(from) {
                write!(sql, " AND s.value IN (?{text}, ?{domain})")
            } else if from.starts_with('@') {
                write!(sql, " AND {own} IN (?{text}, ?{domain})")
            } else {
                let part =
                    format!("iif(instr(s.value, '@') AND instr(?{text}, '@'), ?{text}, ?{domain})");
                write!(sql, " AND instr(s.value, {part})")
            };
            sql += " AND r.recipient IS NOT NULL AND s.value NOT LIKE '(erased%'";
        }
        if let Some(recipients) = &self.recipients {
            if recipients.is_cut {
                values.push(recipients.value());
                let _ = write!(sql, " AND {}", recipients.condition("a", values.len() + FIXED));
            } else {
                let _ = write!(sql, " AND r.recipient IN ({})", list(&recipients.ids));
            }
        }
        if let Some(owner) = self.filter.owner {
            let _ = write!(sql, " AND r.owner = {owner}");
        }
        if let Some(client) = self.filter.client {
            values.push(Value::Blob(value::client_bytes(client)));
            let _ = write!(sql, " AND r.client = ?{}", values.len() + FIXED);
        }
        let _ = write!(sql, " ORDER BY r.last DESC LIMIT {}", self.filter.limit);
        let bound = self.period().into_iter().chain(values);
        let mut statement = self.db.prepare(&sql)?;
        let rows = statement.query_map(params_from_iter(bound), |row| self.rejection(row))?;
        rows.collect()
    }

    /// Whether the wanted address may be among rejections that were only counted.
    pub(super) fn may_be_counted_only(&self) -> rusqlite::Result<bool> {
        if self.filter.from.is_none() && self.filter.to.is_none() {
            return Ok(false);
        }
        let sql = "SELECT 1 FROM rejection WHERE recipient IS NULL AND last >= ?1 AND first < ?2 \
            AND (?3 IS NULL OR client IS NULL OR client = ?3)";
        let client = self.filter.client.map(value::client_bytes);
        let bound = self.period().into_iter().chain([client.map_or(Value::Null, Value::Blob)]);
        self.db.prepare(sql)?.exists(params_from_iter(bound))
    }

    /// The wanted period as it is stored.
    fn period(&self) -> [Value; 2] {
        let period = [self.filter.since_us, self.filter.until_us.unwrap_or(u64::MAX)];
        period.map(|at_us| Value::Integer(self.ms(at_us)))
    }

    fn ms(&self, at_us: u64) -> i64 {
        i64::try_from(at_us.saturating_sub(self.start_us) / 1000).unwrap_or(i64::MAX)
    }

    fn rejection(&self, row: &Row<'_>) -> rusqlite::Result<TraceRow> {
        let (sender, reply): (String, String) = (row.get(1)?, row.get(3)?);
        let to: Option<String> = row.get(2)?;
        let from = match (&to, sender.as_str()) {
            (None, _) => "*".to_owned(),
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
            status: Outcome::Rejected,
            updated_us: None,
            server: None,
            reply: Some(if reply.is_empty() { row.get(6)? } else { reply }),
            client: value::client(row.get(4)?),
            count: row.get(5)?,
            notifications: Vec::new(),
            is_queued: false,
            is_held: false,
            possible_duplicate: None,
        })
    }
}
