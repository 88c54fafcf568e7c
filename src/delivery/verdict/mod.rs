//! Stage 8: what the response of a server means for one recipient. Pure.
//!
//! [`Verdict`] is made from a [`Failure`](crate::base::smtp::Failure). [`classify`] decides
//! whether a rejection means that the mailbox does not exist, or that the relay is rejected. Where
//! replies are unclear, [`RejectionHistory`] decides by the behavior of the server.

pub mod classify;
pub mod dsn;
mod grounds;
pub mod history;
mod introduced;
mod normalize;
mod patterns;
mod response;

pub use classify::{
    Class, Classification, classify, classify_deferral, classify_text, names_greylisting,
};
pub use dsn::{DsnRecipient, classify_dsn};
pub use grounds::Grounds;
pub use history::{ClosedConnections, RejectionHistory};
pub use introduced::about_client;
pub use response::{Reason, Scope, Verdict, pause_after_unconfirmed};
