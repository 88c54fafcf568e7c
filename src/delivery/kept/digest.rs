//! Chooses the kept mail that a customer's report lists. This module does no I/O.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::ops::Range;

use mxfleet_base::smtp::{AllowRule, Quarantined};
use mxfleet_state::{OwnerId, State, shorten_reply};
use mxfleet_util::UnixTime;
use serde::{Deserialize, Serialize};

use super::{KeptRecipient, KeptRow};

/// The most rows of each list. People read no more, and Gmail cuts a message at 102 KB.
const ROWS_MAX: usize = 25;
/// The length at which a reply is cut, so that the rows of many customers fit into one answer.
const REPLY_BYTES_MAX: usize = 200;
/// What each sign of junk weighs, in points of Rspamd's score. Rspamd rejects mail from 15 on.
const SIGN: f64 = 5.0;
/// What it weighs that a rule, DMARC or a milter has rejected a message, whatever its score.
const BY_RULE: f64 = 1000.0;

/// The mail that was kept for one customer in a period.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Digest {
    pub quarantined: Shortlist,
    pub failed: Shortlist,
    /// The number of recipients of possible malware, which is in no list.
    pub malware: u64,
}

/// The rows that are most likely wanted.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Shortlist {
    /// The rows, each with how doubtful it is, in that order.
    rows: Vec<(f64, KeptRow)>,
    /// The number of all rows, including those that are left out.
    pub count: u64,
}

impl Shortlist {
    fn of(all: &[&KeptRecipient], doubt: impl Fn(&KeptRecipient) -> f64) -> Self {
        let mut ranked = Vec::from_iter(all.iter().map(|row| (doubt(row), *row)));
        ranked.sort_by(|a, b| a.0.total_cmp(&b.0).then(b.1.failed_at.cmp(&a.1.failed_at)));
        let rows = ranked.into_iter().take(ROWS_MAX).map(|(doubt, row)| {
            let reply = shorten_reply(&row.reply, REPLY_BYTES_MAX);
            (doubt, KeptRow { reply, ..KeptRow::new(row) })
        });
        Self { rows: rows.collect(), count: all.len() as u64 }
    }

    fn add(&mut self, other: Self) {
        self.count += other.count;
        self.rows.extend(other.rows);
        self.rows.sort_by_key(|(_, row)| Reverse(row.failed_at));
        self.rows.sort_by(|a, b| a.0.total_cmp(&b.0));
        self.rows.truncate(ROWS_MAX);
    }

    pub fn rows(&self) -> impl Iterator<Item = &KeptRow> {
        self.rows.iter().map(|(_, row)| row)
    }
}

impl Digest {
    /// Returns the digest of each customer in `periods` that has kept mail, in one pass over `kept`.
    pub(crate) fn of_customers<'a>(
        kept: impl Iterator<Item = &'a KeptRecipient>,
        periods: &BTreeMap<OwnerId, Range<UnixTime>>,
        state: &State,
    ) -> BTreeMap<OwnerId, Self> {
        let mut found = BTreeMap::<OwnerId, Vec<_>>::new();
        for row in kept {
            // Mail whose domain has left its customer cannot be delivered.
            if let Some(owner) = row.to.destination().row(state).map(|domain| domain.owner)
                && periods.get(&owner).is_some_and(|period| period.contains(&row.failed_at))
            {
                found.entry(owner).or_default().push(row);
            }
        }
        found.into_iter().map(|(owner, rows)| (owner, Self::of(rows))).collect()
    }

    fn of(rows: Vec<&KeptRecipient>) -> Self {
        let (mut spam, failed): (Vec<_>, _) =
            rows.into_iter().partition(|it| it.quarantined().is_some());
        let all = spam.len();
        spam.retain(|row| row.quarantined().is_some_and(|about| !about.may_be_malware));
        let mut copies = HashMap::<&str, u32>::new();
        for text in spam.iter().filter_map(|row| row.quarantined()).flat_map(texts) {
            *copies.entry(text).or_default() += 1;
        }
        let mut failures = HashMap::<&str, u32>::new();
        for row in &failed {
            *failures.entry(row.to.address.as_str()).or_default() += 1;
        }
        Self {
            quarantined: Shortlist::of(&spam, |row| doubt_of_spam(row, &copies)),
            failed: Shortlist::of(&failed, |row| doubt_of_failure(row, &failures)),
            malware: (all - spam.len()) as u64,
        }
    }

    /// Merges the digest of another host into this one.
    pub fn add(&mut self, other: Self) {
        self.quarantined.add(other.quarantined);
        self.failed.add(other.failed);
        self.malware += other.malware;
    }
}

/// Returns the texts that the messages of one wave of spam tend to share.
fn texts(about: &Quarantined) -> [&str; 2] {
    [about.author.as_ref().map_or("", |author| author.as_str()), &about.subject]
}

/// Returns how unlikely it is that a quarantined message is wanted. `copies` counts how often each
/// author and subject occurs.
fn doubt_of_spam(row: &KeptRecipient, copies: &HashMap<&str, u32>) -> f64 {
    let Some(about) = row.quarantined() else { return BY_RULE };
    let copies = texts(about).into_iter().filter_map(|text| copies.get(text)).max();
    let is_unconfirmed = matches!(about.allow, AllowRule::Impossible(_));
    let signs = f64::from(is_unconfirmed) + f64::from(row.to.is_unknown);
    let wave = copies.map_or(0.0, |copies| f64::from(*copies).log10());
    about.score.filter(|_| row.message.is_by_score).unwrap_or(BY_RULE) + SIGN * (signs + wave)
}

/// Returns how unlikely it is that a failed message needs attention. `failures` counts those of each
/// recipient, so that one who has left does not crowd out the others.
fn doubt_of_failure(row: &KeptRecipient, failures: &HashMap<&str, u32>) -> f64 {
    let share =
        failures.get(row.to.address.as_str()).map_or(1.0, |count| f64::from(*count).recip());
    2.0 * f64::from(row.to.is_unknown) + f64::from(row.to.has_bounced) + (1.0 - share)
}
