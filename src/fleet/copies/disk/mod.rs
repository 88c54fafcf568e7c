//! The files that copies need beside the spool.

pub(super) mod folder;
mod id_log;
mod records;
pub(super) mod tombstones;
