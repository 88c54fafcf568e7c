//! Mail to the operators: `support@`, `trouble@` and the mailboxes of RFC 2142.
//!
//! Every host accepts this mail and forwards it through its own queue, using only the last applied
//! state ([`inbox`]). The operators receive a *copy* at addresses that do not depend on this fleet.
//! Its return path is empty. With the author's return path (RFC 5321 section 3.9.1), the operators'
//! server would reject the copy because of SPF, and bounces would go to customers.

mod copy;
pub mod inbox;
pub mod local;
pub mod mail;
mod subject;
