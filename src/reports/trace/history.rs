//! Reads the full history of one message from the trace.

use std::io;
use std::path::Path;

use mxfleet_base::mime::Entity;
use mxfleet_base::smtp::printable;
use mxfleet_spool::EntryId;
use rusqlite::{Connection, OptionalExtension as _, Row, params};

use super::record::{MessageHistory, PastAttempt, RecipientHistory, TraceStatus};
use super::{days, findings, notifications, search, value};

const LOCATE: &str = "SELECT id FROM message WHERE (id = ? AND queue_id IS NULL) OR queue_id = ?";
const MESSAGE: &str = "SELECT s.value, m.client, h.value, t.value, m.bytes, m.message_id, \
    m.authentication, u.value, m.author_name FROM message m JOIN address s ON s.id = m.sender \
    LEFT JOIN address u ON u.id = m.author LEFT JOIN word h ON h.id = m.helo \
    LEFT JOIN word t ON t.id = m.tls WHERE m.id = ?";
const RECIPIENTS: &str = "SELECT r.first, r.last, r.count, r.status, w.value, r.reply, r.dsn, \
    r.number, a.value, r.address, o.value, d.value, r.owner FROM recipient r \
    JOIN address a ON a.id = r.address LEFT JOIN word w ON w.id = r.server \
    LEFT JOIN address o ON o.id = r.original LEFT JOIN word d ON d.id = r.wildcard \
    WHERE r.message = ? ORDER BY r.number";
const ATTEMPTS: &str = "SELECT e.first, e.last, e.count, e.status, w.value, e.reply, e.dsn \
    FROM attempt e LEFT JOIN word w ON w.id = e.server \
    WHERE e.message = ? AND e.number = ? ORDER BY e.first";

pub(super) fn history(dir: &Path, id: EntryId) -> io::Result<Option<MessageHistory>> {
    let Some(key) = locate(dir, id)? else { return Ok(None) };
    let db = search::open(&days::path(dir, days::day_start(key.micros())));
    db.and_then(|db| read(&db, key, id)).map_err(io::Error::other)
}

/// Returns the [`days::key`] under which the trace has the message `id`, if it has a record of it.
pub(super) fn locate(dir: &Path, id: EntryId) -> io::Result<Option<EntryId>> {
    let named_us = days::day_start(id.micros());
    let all = if dir.exists() { days::all(dir)? } else { Vec::new() };
    for (start_us, path) in all.into_iter().rev().filter(|day| day.0 <= named_us) {
        let wanted = params![(start_us == named_us).then(|| days::row_id(id)), id.to_string()];
        let find = |db: Connection| db.query_row(LOCATE, wanted, |row| row.get(0)).optional();
        match search::open(&path).and_then(find) {
            Ok(Some(row)) => return Ok(days::key_from_row_id(start_us, row)),
            Err(error) if start_us == named_us => return Err(io::Error::other(error)),
            // Errors of other days are ignored: the message is unlikely to be there, and the writer
            // thread reports damage.
            Ok(None) | Err(_) => {}
        }
    }
    Ok(None)
}

fn read(db: &Connection, key: EntryId, id: EntryId) -> rusqlite::Result<Option<MessageHistory>> {
    let (start_us, row) = (days::day_start(key.micros()), days::row_id(key));
    let shown = |text: Option<String>| text.as_deref().map(printable);
    let message = |found: &Row<'_>| {
        let findings = findings::decode(found.get(6)?);
        Ok(MessageHistory {
            id: id.to_string(),
            at_us: key.micros(),
            from: found.get(0)?,
            author: shown(author(found.get(0)?, found.get(7)?, found.get(8)?)),
            client: value::decode_ip(found.get(1)?),
            helo: shown(found.get(2)?),
            tls: found.get(3)?,
            bytes: found.get(4)?,
            message_id: shown(found.get(5)?),
            authentication: shown(findings.authentication),
            filters: findings.remarks.iter().map(|remark| printable(remark)).collect(),
            score: findings.score,
            recipients: Vec::new(),
        })
    };
    let Some(mut history) = db.query_row(MESSAGE, [row], message).optional()? else {
        return Ok(None);
    };
    let (mut recipients, mut attempts) = (db.prepare(RECIPIENTS)?, db.prepare(ATTEMPTS)?);
    let mut found = recipients.query([row])?;
    while let Some(recipient) = found.next()? {
        let number: i64 = recipient.get(7)?;
        let earlier = attempts.query_map(params![row, number], |row| attempt(row, start_us))?;
        let mut attempts = earlier.collect::<rusqlite::Result<Vec<_>>>()?;
        if recipient.get::<_, Option<i64>>(0)?.is_some() {
            attempts.push(attempt(recipient, start_us)?);
        }
        history.recipients.push(RecipientHistory {
            address: recipient.get(8)?,
            orig_to: recipient.get(10)?,
            wildcard: recipient.get(11)?,
            owner: value::decode_owner(recipient.get(12)?),
            status: outcome(recipient)?,
            attempts,
            notifications: notifications::find(db, start_us, row, recipient.get(9)?)?,
        });
    }
    Ok(Some(history))
}

/// Rebuilds the From field. Returns `None` if the field had only the envelope sender's address.
fn author(sender: String, address: Option<String>, name: Option<String>) -> Option<String> {
    let Some(name) = name else { return address };
    Some(format!("{} <{}>", decode_display_name(&name), address.unwrap_or(sender)))
}

/// Decodes a display name (RFC 2047). The name is parsed as plain text, because a forged name may
/// contain another address.
fn decode_display_name(name: &str) -> String {
    let text = format!("Subject: {}\r\n\r\n", name.replace(['\r', '\n'], " "));
    Entity::parse(text.as_bytes()).subject().unwrap_or_else(|| name.to_owned())
}

fn attempt(row: &Row<'_>, start_us: u64) -> rusqlite::Result<PastAttempt> {
    let time = |ms: u64| start_us + ms * 1000;
    let (server, encryption) = value::decode_server(row.get_ref(4)?.as_str_or_null()?);
    Ok(PastAttempt {
        first_us: time(row.get(0)?),
        last_us: time(row.get(1)?),
        count: row.get(2)?,
        status: outcome(row)?,
        server,
        encryption,
        reply: row.get::<_, Option<String>>(5)?.unwrap_or_default(),
        possible_duplicate: value::duplicate_of(row.get(6)?),
        failure: row.get::<_, Option<i64>>(6)?.and_then(value::failure_of),
    })
}

fn outcome(row: &Row<'_>) -> rusqlite::Result<TraceStatus> {
    Ok(TraceStatus::from_code(row.get(3)?).unwrap_or(TraceStatus::Queued))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_replace_the_address() {
        for (name, expected) in [
            ("Carol <ceo@acme.test>, x", "Carol <ceo@acme.test>, x <phish@evil.test>"),
            ("Doe: Support", "Doe: Support <phish@evil.test>"),
            ("ceo@acme.test", "ceo@acme.test <phish@evil.test>"),
            (
                "=?utf-8?q?J=C3=BCrgen_=3Cc=40b.test=3E?=",
                "J\u{fc}rgen <c@b.test> <phish@evil.test>",
            ),
            ("Doe (Support)", "Doe (Support) <phish@evil.test>"),
        ] {
            let found = author(String::new(), text("phish@evil.test"), text(name));
            assert_eq!(found.as_deref(), Some(expected));
        }
        let found = author("a@b.test".to_owned(), None, text("Ann"));
        assert_eq!(found.as_deref(), Some("Ann <a@b.test>"), "the address is that of the sender");
    }

    fn text(text: &str) -> Option<String> {
        Some(text.to_owned())
    }
}
