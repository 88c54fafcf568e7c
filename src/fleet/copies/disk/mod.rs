//! The files that copies need beside the spool.

pub(super) mod folder;
mod id_log;
pub(super) mod intents;
pub(super) mod records;
pub(super) mod tombstones;
