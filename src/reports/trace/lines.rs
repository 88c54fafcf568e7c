//! Encodes trace records as lines of JSON, which trace logs store and hosts exchange.

use std::collections::BTreeSet;

use mxfleet_state::Person;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use super::batch::{Change, DayRecords, Notified};
use super::rejections::RejectionRow;
use super::value::{self, ERASED};

/// One line of a trace log. The type parameters allow writing from references and reading into
/// owned values.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Line<C = Change, N = Notified, R = RejectionRow> {
    Message(C),
    Notified(N),
    Rejection(R),
}

/// Returns the hash by which the replicated state identifies an erased address.
pub fn address_hash(address: &str) -> [u8; 32] {
    let hash = digest(&SHA256, value::stored_address(address).as_bytes());
    hash.as_ref().try_into().unwrap_or_default() // it has this length
}

pub(super) fn encode(records: &DayRecords) -> Vec<u8> {
    let lines = (records.changes.iter().map(Line::Message))
        .chain(records.notified.iter().map(Line::Notified))
        .chain(records.rejections.iter().map(Line::Rejection));
    let mut text = Vec::new();
    lines.for_each(|line| write(&mut text, &line));
    text
}

fn write(text: &mut Vec<u8>, line: &impl Serialize) {
    let _ = serde_json::to_writer(&mut *text, line); // plain values in memory cannot fail
    text.push(b'\n');
}

/// Returns the complete lines of `text`, each with its newline.
pub(super) fn split(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut start = 0;
    memchr::memchr_iter(b'\n', text)
        .filter_map(move |end| text.get(std::mem::replace(&mut start, end + 1)..=end))
}

pub(super) fn decode(text: &[u8]) -> serde_json::Result<DayRecords> {
    let mut records = DayRecords::default();
    for line in split(text) {
        match serde_json::from_slice::<Line>(line)? {
            Line::Message(change) => records.changes.push(change),
            Line::Notified(notified) => records.notified.push(notified),
            Line::Rejection(rejection) => records.rejections.push(rejection),
        }
    }
    Ok(records)
}

/// Erases the address of `person` from the lines in `text`. Returns the new text and the number of
/// lines that named the person, or `None` if none did.
pub(super) fn erase(text: &[u8], person: &Person) -> serde_json::Result<Option<(Vec<u8>, u64)>> {
    // Few lines contain the address, and a substring search is much faster than parsing JSON.
    let may_name = |text: &[u8]| person.may_be_in(&String::from_utf8_lossy(text));
    if !may_name(text) {
        return Ok(None);
    }
    let (mut kept, mut count) = (Vec::with_capacity(text.len()), 0);
    for line in split(text) {
        if !may_name(line) {
            kept.extend(line);
            continue;
        }
        let (mut parsed, mut is_named): (Line, _) = (serde_json::from_slice(line)?, false);
        if let Line::Message(Change { head, .. }) = &mut parsed {
            if head.author.iter().chain([&head.from]).any(|address| person.has_address(address)) {
                (head.author_name, head.fields) = (None, None);
            }
            // The alias address is erased with its target, because the alias domain may since have
            // been removed.
            for to in head.to.iter_mut().filter(|to| person.has_address(&to.address)) {
                to.original.iter_mut().for_each(|given| ERASED.clone_into(given));
            }
        }
        let (addresses, texts) = parsed.personal_fields();
        for address in addresses.into_iter().filter(|address| person.has_address(address)) {
            ERASED.clone_into(address);
            is_named = true;
        }
        for text in texts {
            if person.is_named_in(text) {
                text.clear();
                is_named = true;
            }
        }
        write(&mut kept, &parsed);
        count += u64::from(is_named);
    }
    Ok((count > 0).then_some((kept, count)))
}

/// Adds to `found` each address in the lines of `text` for which `is_wanted` is true.
pub(super) fn collect_addresses(
    text: &[u8],
    is_wanted: impl Fn(&str) -> bool,
    found: &mut BTreeSet<String>,
) -> serde_json::Result<()> {
    for line in split(text) {
        let mut parsed: Line = serde_json::from_slice(line)?;
        let (addresses, texts) = parsed.personal_fields();
        let words = texts.iter().flat_map(|text| Person::addresses_in(text));
        let all = addresses.iter().map(|address| address.as_str()).chain(words);
        found.extend(all.filter(|one| is_wanted(one)).map(str::to_owned));
    }
    Ok(())
}

impl Line {
    /// Returns the line's address fields, and its free-text fields that may contain an address.
    fn personal_fields(&mut self) -> (Vec<&mut String>, Vec<&mut String>) {
        match self {
            Self::Message(Change { head, earlier, results, .. }) => {
                let to = head.to.iter_mut();
                let to = to.flat_map(|to| std::iter::once(&mut to.address).chain(&mut to.original));
                let senders = std::iter::once(&mut head.from).chain(&mut head.author);
                let replies = earlier.iter_mut().chain(results).map(|result| &mut result.reply);
                let fields = [&mut head.author_name, &mut head.message_id, &mut head.fields];
                (senders.chain(to).collect(), fields.into_iter().flatten().chain(replies).collect())
            }
            Self::Notified(Notified { to, notification, .. }) => {
                (vec![to], vec![&mut notification.reply])
            }
            Self::Rejection(RejectionRow { sender, recipient, reply, .. }) => {
                (std::iter::once(sender).chain(recipient).collect(), vec![reply])
            }
        }
    }
}
