//! The two ways in which a check can fail without ending the run.

use std::fmt::Display;

use strum::{EnumIter, IntoEnumIterator as _};

use crate::history::{count, note};

const DOCUMENT: &str = include_str!("../../../ops/docs/design/simulator.md");

/// Why an injected fault may break a promise for one message. `DOCUMENT` has the conditions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, EnumIter)]
pub(crate) enum Excuse {
    NoHolder,
    FailingDisk,
    RefusalNotRecorded,
    LastHolderDrained,
    OnlyDiskErased,
    AttemptDelayed,
    ReplyLost,
    ResultNotSynced,
    ResultNotReported,
    ResultErased,
    MarkImpossible,
    RecordNotSynced,
    RecordDropped,
    OrderNotReported,
    OrderErased,
    ClockSkew,
}

/// A fault of the relay that is not fixed yet. None of them excuses a loss of mail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, EnumIter)]
pub(crate) enum KnownFailure {
    ResultNotMerged,
    PartialResultNotReported,
    PartialResultNotRestored,
    LateRelease,
}

impl Excuse {
    pub(super) fn grant(self, message: usize, fault: impl Display) {
        note(Some(message), format!("EXCUSED as {self:?}, by {fault}"));
        count(format!("excuse: {self:?}"));
    }
}

impl KnownFailure {
    /// How the name of its count begins.
    pub(crate) const PREFIX: &str = "KNOWN FAILURE";

    pub(super) fn report(self, message: usize) {
        let name = format!("{}: {self:?}", Self::PREFIX);
        note(Some(message), &name);
        count(name);
    }
}

/// Whether the design document lists each excuse and each known failure. Prints those that it lacks.
pub(crate) fn is_documented() -> bool {
    let excuses = Excuse::iter().map(|one| format!("`{one:?}`"));
    let names = excuses.chain(KnownFailure::iter().map(|one| format!("`{one:?}`")));
    let missing = names.filter(|name| !DOCUMENT.contains(&format!("| {name} |")));
    missing.inspect(|name| println!("FAILED: simulator.md does not list {name}")).count() == 0
}
