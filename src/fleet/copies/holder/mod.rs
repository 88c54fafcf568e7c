//! What the holder of copies knows.

pub(super) mod takeover;
