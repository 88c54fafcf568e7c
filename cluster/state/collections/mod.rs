//! Containers that are cheap to clone, because readers hold a copy of the whole state.

mod ring;
mod sharded;
mod staging;

pub(crate) use ring::Ring;
pub use sharded::mix;
pub(crate) use sharded::{Sharded, VersionedRow, hash};
pub(crate) use staging::Staging;
