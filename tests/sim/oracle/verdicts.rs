//! The only way in which a check can fail without ending the run.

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
    RequeueNotReported,
}

impl Excuse {
    pub(super) fn grant(self, message: usize, fault: impl Display) {
        note(Some(message), format!("EXCUSED as {self:?}, by {fault}"));
        count(format!("excuse: {self:?}"));
    }
}

/// Whether the design document lists each excuse. Prints those that it lacks.
pub(crate) fn is_documented() -> bool {
    let names = Excuse::iter().map(|one| format!("`{one:?}`"));
    let missing = names.filter(|name| !DOCUMENT.contains(&format!("| {name} |")));
    missing.inspect(|name| println!("FAILED: simulator.md does not list {name}")).count() == 0
}
