//! The loops and calls of copies.

pub(super) mod answer;
pub(super) mod anti_entropy;
pub(super) mod batch;
pub(super) mod checkpoint;
pub(super) mod detection;
pub(super) mod find;
pub(super) mod intent;
pub(super) mod isolation;
pub(super) mod listing;
pub(super) mod operated;
pub(super) mod orphans;
pub(super) mod probe;
pub(super) mod replicate;
pub(super) mod report;
pub(super) mod status;
pub(super) mod store;
pub(super) mod takeover;
pub(super) mod transfer;
pub(super) mod verify;
