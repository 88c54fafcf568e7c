//! The files that are kept outside of the spool for message copies: tombstones, losses and
//! takeovers.

pub(super) mod folder;
mod id_log;
mod json_files;
pub(super) mod tombstones;
