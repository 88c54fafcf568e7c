//! Applies a filter's edits to a message header, counting positions as Postfix does. Does no I/O.
//!
//! The position of a change counts the fields of that name that the filter has seen, adjusted for
//! those that it has added or removed since. The position of an insertion counts our Received field
//! and all fields of the sender and of filters. The other fields of this relay stay on top, and no
//! filter can remove a field of this relay.

use std::collections::{BTreeSet, HashMap};

use mxfleet_base::smtp::spam::is_spam_field;

use super::entry::{HeaderField, Origin};
use super::envelope::EnvelopeEdit;
use super::error::FilterError;
use super::field::Field;

/// The maximum number of changes that one filter may make to one message. Real filters need about
/// ten.
const EDITS_MAX: usize = 1000;
/// The maximum total size of one filter's new header fields, which is enough to rewrite a whole
/// header of the default maximum size.
pub(super) const FIELD_BYTES_MAX: usize = 512 * 1024;

/// One change that a filter makes to a message header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Edit {
    /// Adds a field after `index` others, or at the end (`smfi_insheader`, `smfi_addheader`).
    Insert { index: usize, field: Field },
    /// Replaces or removes occurrence number `place` (from 1) of the field `name`. If there is no
    /// such occurrence, the new field is added at the end (`smfi_chgheader`).
    Change { name: Vec<u8>, place: usize, field: Option<Field> },
    /// Removes several occurrences of the field `name`. `places` count from 1, or from the end if
    /// negative; 0 means all.
    Remove { name: Vec<u8>, places: BTreeSet<i64> },
}

impl Edit {
    /// Returns whether Rspamd makes this change to tell the recipient about spam.
    pub(super) fn reports_spam(&self) -> bool {
        match self {
            Self::Insert { field, .. } => is_spam_field(field.name()),
            Self::Change { name, .. } => name == b"Subject" || is_spam_field(name),
            Self::Remove { .. } => false,
        }
    }
}

/// What one filter changes in the header and the envelope.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Changes {
    pub(super) header: Vec<Edit>,
    pub(super) envelope: Vec<EnvelopeEdit>,
    field_bytes: usize,
}

impl Changes {
    pub(super) fn edit_header(&mut self, edit: Edit) -> Result<(), FilterError> {
        self.field_bytes += match &edit {
            Edit::Insert { field, .. } => field.stuffed().len(),
            Edit::Change { field: Some(field), .. } => field.stuffed().len(),
            Edit::Change { name, .. } | Edit::Remove { name, .. } => name.len(),
        };
        self.header.push(edit);
        self.check_limits()
    }

    pub(super) fn edit_envelope(&mut self, edit: EnvelopeEdit) -> Result<(), FilterError> {
        self.envelope.push(edit);
        self.check_limits()
    }

    fn check_limits(&self) -> Result<(), FilterError> {
        if self.header.len() + self.envelope.len() > EDITS_MAX {
            return Err(FilterError::invalid(format!("more than {EDITS_MAX} changes")));
        }
        if self.field_bytes > FIELD_BYTES_MAX {
            return Err(FilterError::invalid(format!("fields of over {FIELD_BYTES_MAX} bytes")));
        }
        Ok(())
    }
}

/// Applies the header edits of one filter. Field names are indexed once, because the sender
/// controls how many fields there are, and how many of them a filter removes.
pub(super) struct Editor {
    /// Each header field, and whether it was removed. `order` and `named` hold indexes into this
    /// list.
    slots: Vec<(HeaderField, bool)>,
    /// The indexes in `slots` of all header fields, from top to bottom.
    order: Vec<usize>,
    /// For each lowercase field name, the indexes in `slots` of the fields that the filter can
    /// address, from top to bottom.
    named: HashMap<Vec<u8>, Vec<usize>>,
    /// Whether a field of the sender was changed or removed.
    is_edited: bool,
}

impl Editor {
    pub(super) fn new(entries: Vec<HeaderField>) -> Self {
        let mut named = HashMap::<_, Vec<usize>>::new();
        for (slot, entry) in entries.iter().enumerate().filter(|(_, one)| one.is_seen()) {
            named.entry(entry.field.name().to_ascii_lowercase()).or_default().push(slot);
        }
        let order = (0..entries.len()).collect();
        let slots = entries.into_iter().map(|entry| (entry, false)).collect();
        Self { slots, order, named, is_edited: false }
    }

    pub(super) fn apply(&mut self, edit: Edit) {
        match edit {
            Edit::Insert { index, field } => self.insert(index, field),
            Edit::Change { name, place, field } => self.change(&name, place, field),
            Edit::Remove { name, places } => self.remove(&name, &places),
        }
    }

    /// Returns the edited fields, and whether a field of the sender was changed or removed.
    pub(super) fn finish(self) -> (Vec<HeaderField>, bool) {
        let slots = self.order.iter().map(|slot| &self.slots[*slot]);
        let kept = slots.filter(|(_, is_removed)| !is_removed).map(|(entry, _)| entry.clone());
        (kept.collect(), self.is_edited)
    }

    fn insert(&mut self, index: usize, field: Field) {
        let same = self.named.entry(field.name().to_ascii_lowercase()).or_default();
        let (mut at, mut rank) = (self.order.len(), same.len());
        if index < at {
            let (mut counted, mut same_above) = (0, 0);
            for (position, slot) in self.order.iter().enumerate() {
                let (entry, is_removed) = &self.slots[*slot];
                let counts = entry.origin != Origin::Own && !is_removed;
                if counts && counted == index {
                    (at, rank) = (position, same_above);
                    break;
                }
                counted += usize::from(counts);
                same_above += usize::from(same.get(same_above) == Some(slot));
            }
        }
        same.insert(rank, self.slots.len());
        self.order.insert(at, self.slots.len());
        self.slots.push((HeaderField { field, origin: Origin::Filter }, false));
    }

    fn change(&mut self, name: &[u8], place: usize, field: Option<Field>) {
        // As in Sendmail, position 0 means the first occurrence, like position 1.
        let rank = place.saturating_sub(1);
        let same = self.named.entry(name.to_ascii_lowercase()).or_default();
        let Some(&slot) = same.get(rank) else {
            return field.into_iter().for_each(|field| self.insert(usize::MAX, field));
        };
        let entry = &mut self.slots[slot].0;
        match (field, entry.origin) {
            (Some(field), Origin::Sender | Origin::Filter) => {
                self.is_edited |= entry.origin == Origin::Sender;
                entry.field = field;
            }
            (Some(field), Origin::Own | Origin::Received) => {
                same.remove(rank);
                self.insert(0, field);
            }
            (None, _) => {
                same.remove(rank);
                self.drop_field(slot);
            }
        }
    }

    fn remove(&mut self, name: &[u8], places: &BTreeSet<i64>) {
        let name = name.to_ascii_lowercase();
        let (same, mut kept) = (self.named.remove(&name).unwrap_or_default(), Vec::new());
        let count = i64::try_from(same.len()).unwrap_or(i64::MAX);
        for (place, slot) in (1..).zip(same) {
            match [0, place, place - count - 1].iter().any(|place| places.contains(place)) {
                true => self.drop_field(slot),
                false => kept.push(slot),
            }
        }
        self.named.insert(name, kept);
    }

    /// Removes a field, unless this relay wrote it: OpenDKIM, for example, regards our
    /// Authentication-Results as forged.
    fn drop_field(&mut self, slot: usize) {
        let (entry, is_removed) = &mut self.slots[slot];
        *is_removed = matches!(entry.origin, Origin::Sender | Origin::Filter);
        self.is_edited |= entry.origin == Origin::Sender;
    }
}
