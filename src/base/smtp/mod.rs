//! The SMTP types that receiving and delivery share: addresses, commands, replies and envelopes
//! (RFC 5321, 3461, 6531). They do no I/O and read no clock.

pub mod address;
pub mod authentication;
pub mod canned;
pub mod command;
pub mod date;
pub(crate) mod destination;
pub mod dots;
pub mod envelope;
pub mod extension;
pub mod failure;
pub mod field;
pub mod generated;
pub(crate) mod insertion;
pub mod parameters;
pub mod parse;
mod quarantine;
pub mod recipient;
pub mod rejections;
pub mod reply;
pub(crate) mod role;
pub mod search;
pub mod spam;
pub(crate) mod stage;
pub mod xtext;

pub use address::{Address, AddressError};
pub use authentication::Authentication;
pub use canned::Canned;
pub use command::Command;
pub use date::date;
pub use destination::Destination;
pub use envelope::{BodyType, Envelope, HeaderFields, Origin, Ret, ReversePath};
pub use failure::{Cause, Failure, FailureKind, Response, without_errno};
pub use generated::{DsnKind, Generated, GeneratedKind};
pub use insertion::{Inserter, Insertion};
pub use parse::{ReplyParseError, ReplyParser};
pub use quarantine::{AllowRule, Quarantined};
pub use recipient::{Notify, Recipient};
pub use rejections::{RejectionKind, RejectionLog};
pub use reply::{Enhanced, Reply, is_unprintable, printable};
pub use role::Role;
pub use search::{AddressSearch, pasted_address};
pub use stage::Stage;

/// The text after the hostname in every host's SMTP greeting, by which hosts recognize each other.
pub const GREETING: &str = "ESMTP mxfleet";
