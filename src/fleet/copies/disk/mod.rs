//! The files that are kept outside of the spool for message copies: tombstones, losses and
//! takeovers.

pub(super) mod folder;
mod id_log;
mod records;
pub(super) mod tombstones;
