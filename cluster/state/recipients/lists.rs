//! Recipient lists: the valid recipients of a domain, and those that take its second route. A list
//! is stored under the name of its route.
//!
//! A recipient list is uploaded in parts, which are staged and then replace the old list
//! atomically. A list is never modified in place, so it is stored as one string with an index.

use std::collections::HashSet;
use std::io;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::split_extension;
use crate::collections::{Sharded, Staging};
use crate::domains::{SECOND_PREFIX, domain_of_route, route_label, second_route_name};
use crate::parts::{Reader, Writer, in_pieces};
use crate::table::Table;
use crate::text::TEXT_OVERHEAD_BYTES;
use crate::{CommandError, CommandResult, State};

/// The most entries in one recipient list. That many take about 4 MiB.
const ENTRIES_MAX: usize = 300_000;
/// The most wildcard patterns in one recipient list. A lookup tries each of them.
const PATTERNS_MAX: usize = 200;
/// The maximum size of one recipient list.
const BYTES_MAX: usize = 16 << 20;
/// The maximum size of all recipient lists together.
const ALL_BYTES_MAX: usize = 512 << 20;
const ENTRY_BYTES_MAX: usize = 255;

/// The valid recipients of one domain, as exact local parts and wildcard patterns.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecipientList {
    version: u64,
    /// The local parts without wildcards, sorted and concatenated.
    text: String,
    /// The offset in `text` at which each local part ends.
    ends: Vec<u32>,
    patterns: Vec<String>,
}

/// A piece of a recipient list in a snapshot.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct ListPiece {
    domain: String,
    version: u64,
    exact: Vec<String>,
    patterns: Vec<String>,
}

impl RecipientList {
    /// Returns those `entries` of a second route that are valid recipients only while they are on
    /// it, because this list lacks them. `*` makes no recipient valid.
    pub fn lacking<'a>(
        &self,
        entries: impl Iterator<Item = &'a str>,
    ) -> impl Iterator<Item = &'a str> {
        entries.filter(|entry| *entry != "*" && !self.has(entry))
    }

    /// Creates the recipient list that an upload of `entries` would produce.
    pub fn new(entries: &[String]) -> Self {
        Self::from_entries(0, entries.iter().map(String::as_str).collect())
    }

    /// Returns whether an entry or pattern of the list matches this local part (NFC, case-folded).
    pub fn has(&self, local: &str) -> bool {
        self.contains_exact(local) || self.patterns.iter().any(|pattern| matches(pattern, local))
    }

    /// Returns whether the list has the normalized local part `local`, with or without its extension.
    pub fn accepts(&self, local: &str, delimiters: &str) -> bool {
        self.has(local)
            || split_extension(local, delimiters).is_some_and(|(name, _)| self.has(name))
    }

    /// Returns the entries of the list: first the exact local parts in sorted order, then the
    /// patterns.
    pub fn iter(&self) -> impl Iterator<Item = &str> {
        let exact = (0..self.exact_len()).map(|at| self.get(at));
        exact.chain(self.patterns.iter().map(String::as_str))
    }

    /// Returns the number of entries without a wildcard.
    pub fn exact_len(&self) -> usize {
        self.ends.len()
    }

    /// Returns the number of entries with a wildcard.
    pub fn patterns_len(&self) -> usize {
        self.patterns.len()
    }

    pub(crate) fn len(&self) -> usize {
        self.exact_len() + self.patterns_len()
    }

    /// Returns the Raft log index at which the list was last uploaded or changed.
    pub fn version(&self) -> u64 {
        self.version
    }

    fn is_entry(&self, text: &str) -> bool {
        self.contains_exact(text) || self.patterns.iter().any(|pattern| pattern == text)
    }

    fn contains_exact(&self, local: &str) -> bool {
        let (mut low, mut high) = (0, self.ends.len());
        while low < high {
            let middle = low.midpoint(high);
            match self.get(middle).cmp(local) {
                std::cmp::Ordering::Less => low = middle + 1,
                std::cmp::Ordering::Equal => return true,
                std::cmp::Ordering::Greater => high = middle,
            }
        }
        false
    }

    fn get(&self, at: usize) -> &str {
        let end = |at: usize| self.ends.get(at).map_or(0, |end| *end as usize);
        let start = at.checked_sub(1).map_or(0, end);
        self.text.get(start..end(at)).unwrap_or_default()
    }

    fn bytes(&self) -> usize {
        let patterns = self.patterns.iter().map(|pattern| TEXT_OVERHEAD_BYTES + pattern.len());
        self.text.len() + 4 * self.ends.len() + patterns.sum::<usize>()
    }

    /// Appends a local part, which must sort after all others in the list.
    fn push(&mut self, local: &str) {
        self.text.push_str(local);
        // The offset always fits, because `BYTES_MAX` is far below `u32::MAX`.
        self.ends.push(u32::try_from(self.text.len()).unwrap_or(u32::MAX));
    }

    fn from_entries(version: u64, mut entries: Vec<&str>) -> Self {
        entries.sort_unstable();
        entries.dedup();
        let mut list = Self { version, ..Self::default() };
        for entry in entries {
            if entry.contains('*') {
                list.patterns.push(entry.to_owned());
            } else {
                list.push(entry);
            }
        }
        list.text.shrink_to_fit();
        list.ends.shrink_to_fit();
        list
    }
}

/// Returns whether `pattern` matches all of `text`; `*` matches any sequence of characters.
fn matches(pattern: &str, text: &str) -> bool {
    let mut pieces = pattern.split('*');
    let Some(mut rest) = text.strip_prefix(pieces.next().unwrap_or_default()) else { return false };
    let Some(last) = pieces.next_back() else { return rest.is_empty() };
    for piece in pieces {
        match rest.find(piece) {
            Some(at) => rest = rest.get(at + piece.len()..).unwrap_or_default(),
            None => return false,
        }
    }
    rest.ends_with(last)
}

fn check(entries: &[String]) -> Result<(), CommandError> {
    let is_valid = |entry: &String| {
        (1..=ENTRY_BYTES_MAX).contains(&entry.len()) && !entry.contains(char::is_control)
    };
    match entries.iter().find(|entry| !is_valid(entry)) {
        None => Ok(()),
        Some(entry) => Err(CommandError::invalid(format!(
            "{} is not a valid local part of an address",
            entry.escape_debug()
        ))),
    }
}

/// The recipient lists of all domains, and unfinished uploads.
#[derive(Debug, Clone, Default)]
pub(crate) struct RecipientLists {
    lists: Sharded<Arc<str>, Arc<RecipientList>>,
    bytes: usize,
    uploads: Staging<String>,
}

impl Table for RecipientLists {
    fn save(&self, out: &mut Writer<'_>) -> io::Result<()> {
        out.rows(self.pieces())?;
        self.uploads.save(out)
    }

    fn load(&mut self, input: &mut Reader<'_>) -> io::Result<()> {
        input.rows(|piece| self.restore(piece))?;
        self.uploads.load(input)
    }

    fn expire(state: &mut State) {
        state.recipient_lists.uploads.tick();
    }

    fn forget_domain(&mut self, domain: &str) {
        self.remove(domain);
    }
}

impl RecipientLists {
    pub(crate) fn get(&self, domain: &str) -> Option<&RecipientList> {
        self.lists.get(domain).map(|row| row.value.as_ref())
    }

    /// Returns a domain's recipient list without copying it.
    pub(crate) fn shared(&self, domain: &str) -> Option<Arc<RecipientList>> {
        self.lists.get(domain).map(|row| Arc::clone(&row.value))
    }

    /// Returns the size of both recipient lists of a domain, in bytes.
    pub(crate) fn bytes_of(&self, domain: &str) -> u64 {
        let bytes = |name| self.get(name).map_or(0, RecipientList::bytes) as u64;
        bytes(domain) + bytes(&second_route_name(domain))
    }

    pub(crate) fn stage(
        &mut self,
        customer: &str,
        upload: u128,
        part: u32,
        entries: &[String],
    ) -> CommandResult {
        check(entries)?;
        self.uploads.stage(customer, upload, part, entries)
    }

    pub(crate) fn abandon(&mut self, upload: u128) {
        self.uploads.abandon(upload);
    }

    /// Replaces the domain's recipient list with a staged upload, and returns the number of
    /// entries.
    pub(crate) fn commit(
        &mut self,
        at: u64,
        domain: &str,
        upload: u128,
        parts: u32,
    ) -> CommandResult {
        let entries = self.uploads.finish(upload, parts)?;
        let list = RecipientList::from_entries(at, entries.iter().map(String::as_str).collect());
        let count = list.len() as u64;
        self.put(domain, list)?;
        Ok(count)
    }

    /// Adds and removes entries of a domain's recipient list, and returns the number of entries
    /// that changed.
    pub(crate) fn change(
        &mut self,
        at: u64,
        domain: &str,
        add: &[String],
        remove: &[String],
    ) -> CommandResult {
        check(add)?;
        // A second route begins and may end without recipients.
        let (may_be_empty, empty) = (domain.starts_with(SECOND_PREFIX), RecipientList::default());
        let Some(list) = self.get(domain).or(may_be_empty.then_some(&empty)) else {
            return Err(CommandError::not_found(format!("{domain} has no recipient list")));
        };
        if let Some(entry) = remove.iter().find(|entry| !list.is_entry(entry)) {
            let (label, pattern) =
                (route_label(domain), list.patterns.iter().find(|it| matches(it, entry)));
            return Err(CommandError::not_found(match pattern {
                Some(pattern) => format!(
                    "the recipient list of {label} has {entry} only by the pattern {pattern}; \
                     replace that with the recipients that stay"
                ),
                None => format!("{entry} is not on the recipient list of {label}"),
            }));
        }
        let removed: HashSet<&str> = remove.iter().map(String::as_str).collect();
        let kept = list.iter().filter(|entry| !removed.contains(entry));
        let new =
            RecipientList::from_entries(at, kept.chain(add.iter().map(String::as_str)).collect());
        if new.len() == 0 && !may_be_empty {
            return Err(CommandError::invalid(format!(
                "the recipient list would be empty, and all mail to {domain} rejected; `mxfleet \
                 domain set {domain} --no-recipients` removes the list"
            )));
        }
        let added = (new.len() + removed.len()).saturating_sub(list.len());
        let count = added + removed.len();
        if count > 0 {
            self.put(domain, new)?;
        }
        Ok(count as u64)
    }

    /// Adds `entries`, which leave the second route of `domain`, to its list of valid recipients.
    pub(super) fn keep_valid(
        &mut self,
        at: u64,
        domain: &str,
        entries: &[String],
    ) -> CommandResult {
        let Some(list) = self.get(domain) else { return Ok(0) };
        let lacking =
            Vec::from_iter(list.lacking(entries.iter().map(String::as_str)).map(str::to_owned));
        self.change(at, domain, &lacking, &[])
    }

    fn put(&mut self, domain: &str, list: RecipientList) -> Result<(), CommandError> {
        if list.len() > ENTRIES_MAX || list.bytes() > BYTES_MAX {
            return Err(CommandError::invalid(format!(
                "a list has at most {ENTRIES_MAX} recipients and {BYTES_MAX} bytes"
            )));
        }
        if list.patterns_len() > PATTERNS_MAX {
            return Err(CommandError::invalid(format!(
                "a list has at most {PATTERNS_MAX} patterns"
            )));
        }
        let before = self.get(domain).map_or(0, RecipientList::bytes);
        if self.bytes - before + list.bytes() > ALL_BYTES_MAX {
            return Err(CommandError::OverBudget(
                "the recipient lists of all domains would take more than 512 MiB".to_owned(),
            ));
        }
        self.insert(domain, Arc::new(list));
        Ok(())
    }

    /// Replaces a domain's recipient list without checking any limit.
    pub(crate) fn insert(&mut self, domain: &str, list: Arc<RecipientList>) {
        self.remove(domain);
        self.bytes += list.bytes();
        self.lists.put(domain.into(), list.version, list);
    }

    /// Removes the domain's recipient list, and returns whether it had one.
    pub(crate) fn remove(&mut self, domain: &str) -> bool {
        let Some(row) = self.lists.remove(domain) else { return false };
        self.bytes -= row.value.bytes();
        true
    }

    /// Returns the domain of each list.
    pub(crate) fn domains(&self) -> impl Iterator<Item = &str> {
        self.lists.sorted().into_iter().map(|row| domain_of_route(&row.key))
    }

    /// Returns the recipient lists in pieces for a snapshot, sorted by domain.
    fn pieces(&self) -> impl Iterator<Item = ListPiece> {
        self.lists.sorted().into_iter().flat_map(|row| {
            let list = &row.value;
            let piece = |exact, patterns| ListPiece {
                domain: row.key.to_string(),
                version: list.version,
                exact,
                patterns,
            };
            let mut exact = in_pieces((0..list.exact_len()).map(|at| list.get(at).to_owned()));
            let first = piece(exact.next().unwrap_or_default(), list.patterns.clone());
            std::iter::once(first).chain(exact.map(move |exact| piece(exact, Vec::new())))
        })
    }

    fn restore(&mut self, piece: ListPiece) {
        let row = self.lists.remove(piece.domain.as_str()).map(|row| Arc::clone(&row.value));
        let mut list = row.map_or_else(RecipientList::default, Arc::unwrap_or_clone);
        self.bytes -= list.bytes();
        list.version = piece.version;
        list.patterns.extend(piece.patterns);
        piece.exact.iter().for_each(|local| list.push(local));
        self.insert(&piece.domain, Arc::new(list));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parts::testing::{pieces_of, restored};

    fn entries(texts: &[&str]) -> Vec<String> {
        texts.iter().map(|text| (*text).to_owned()).collect()
    }

    fn upload(lists: &mut RecipientLists, at: u64, texts: &[&str]) -> CommandResult {
        lists.stage("acme", u128::from(at), 0, &entries(texts))?;
        lists.commit(at, "acme.test", u128::from(at), 1)
    }

    #[test]
    fn a_list_has_its_exact_entries_and_what_its_patterns_match() {
        let mut lists = RecipientLists::default();
        assert_eq!(upload(&mut lists, 7, &["jane", "sales-*", "bob", "jane", "*+shop"]), Ok(4));
        let list = lists.get("acme.test").unwrap();
        assert_eq!((list.exact_len(), list.patterns_len(), list.version()), (2, 2, 7));
        assert_eq!(list.iter().collect::<Vec<_>>(), ["bob", "jane", "*+shop", "sales-*"]);
        for local in ["jane", "bob", "sales-", "sales-eu", "x+shop", "+shop"] {
            assert!(list.has(local), "{local}");
        }
        for local in ["", "jan", "janes", "bobjane", "sales", "xsales-eu", "x+sho", "x+shops"] {
            assert!(!list.has(local), "{local}");
        }
        assert!(lists.get("other.test").is_none());
        assert_eq!(upload(&mut lists, 8, &[]), Ok(0), "an empty list has no recipients");
        assert!(!lists.get("acme.test").unwrap().has("jane"));
        assert!(lists.remove("acme.test") && !lists.remove("acme.test"));
        assert_eq!(lists.bytes, 0);
    }

    #[test]
    fn a_change_counts_only_what_was_not_there_before() {
        let mut lists = RecipientLists::default();
        assert!(lists.change(1, "acme.test", &entries(&["jane"]), &[]).is_err(), "no list");
        upload(&mut lists, 2, &["jane", "bob"]).unwrap();
        let mut change = |at: u64, add: &[&str], remove: &[&str]| {
            let changed = lists.change(at, "acme.test", &entries(add), &entries(remove));
            let list = lists.get("acme.test").unwrap();
            (changed.ok(), list.iter().collect::<Vec<_>>().join(" "), list.version())
        };
        let now = |changed, list: &str, version| (changed, list.to_owned(), version);
        assert_eq!(change(3, &["jane"], &[]), now(Some(0), "bob jane", 2));
        assert_eq!(change(4, &["eve", "jane", "s-*"], &["bob"]), now(Some(3), "eve jane s-*", 4));
        assert_eq!(change(5, &["joe"], &["bob"]), now(None, "eve jane s-*", 4));
        assert_eq!(change(6, &[], &["eve", "jane", "s-*"]), now(None, "eve jane s-*", 4));
        assert_eq!(change(7, &["a\nb"], &[]), now(None, "eve jane s-*", 4));
    }

    #[test]
    fn a_star_matches_any_text() {
        let cases = [
            ("*", "", true),
            ("*", "anything", true),
            ("a*", "a", true),
            ("a*b", "ab", true),
            ("a*b", "axxb", true),
            ("a*a", "a", false),
            ("a*b*c", "a-b-b-c", true),
            ("a*b*c", "a-c-b", false),
            ("*é*", "café au lait", true),
        ];
        for (pattern, text, expected) in cases {
            assert_eq!(matches(pattern, text), expected, "{pattern} {text}");
        }
    }

    #[test]
    fn a_large_list_is_restored_from_its_pieces() {
        let mut lists = RecipientLists::default();
        let names: Vec<String> = (0..100_000).map(|n| format!("user{n:06}")).collect();
        for (part, names) in (0..).zip(names.chunks(3000)) {
            lists.stage("acme", 1, part, names).unwrap();
        }
        lists.stage("acme", 2, 0, &entries(&["unfinished"])).unwrap();
        let parts = u32::try_from(names.len().div_ceil(3000)).unwrap();
        assert_eq!(lists.commit(5, "acme.test", 1, parts), Ok(100_000));
        let copy = restored(&lists);
        assert_eq!(copy.get("acme.test"), lists.get("acme.test"));
        assert_eq!(copy.bytes, lists.bytes);
        assert!(pieces_of(&copy) == pieces_of(&lists));
        let list = copy.get("acme.test").unwrap();
        assert!(names.iter().all(|name| list.has(name)) && !list.has("user1"));
        assert!(list.bytes() < 100_000 * 16);
    }

    #[test]
    fn an_invalid_upload_leaves_the_old_list() {
        let mut lists = RecipientLists::default();
        upload(&mut lists, 1, &["jane"]).unwrap();
        assert!(lists.stage("acme", 2, 0, &entries(&["a\nb"])).is_err());
        assert!(lists.stage("acme", 2, 0, &entries(&[""])).is_err());
        assert!(lists.stage("acme", 2, 0, &[String::from_utf8(vec![b'x'; 256]).unwrap()]).is_err());
        let many: Vec<String> = (0..=PATTERNS_MAX).map(|n| format!("p{n}*")).collect();
        lists.stage("acme", 3, 0, &many).unwrap();
        assert!(lists.commit(3, "acme.test", 3, 1).is_err());
        assert!(lists.commit(4, "acme.test", 99, 1).is_err());
        assert!(lists.get("acme.test").unwrap().has("jane"));
    }
}
