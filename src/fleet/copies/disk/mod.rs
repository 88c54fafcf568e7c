//! The files that copies need beside the spool.

pub(super) mod folder;
pub(super) mod id_log;
pub(super) mod intents;
pub(super) mod records;
pub(super) mod tombstones;
