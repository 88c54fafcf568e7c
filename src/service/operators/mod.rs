//! Mail to the operators: `support@`, `trouble@` and the mailboxes of RFC 2142.
//!
//! Every host accepts this mail and passes it on through its own queue, using only the last applied
//! state ([`inbox`]):
//!
//! 1. The operators receive a *copy* (`copy`) with diagnostics (`diagnostics`) at addresses
//!    that do not depend on this fleet. Its return path is empty. With the author's return path
//!    (RFC 5321 section 3.9.1), the operators' server would reject the copy because of SPF, and
//!    bounces would go to customers.
//! 2. A message to `trouble` also raises an *alert*: one POST to a webhook (`alert`,
//!    `webhook`).
//! 3. The author receives an *acknowledgement* if RFC 3834 permits it (`acknowledgement`).

pub(crate) mod acknowledgement;
pub(crate) mod alert;
mod alerts;
pub(crate) mod copy;
pub(crate) mod diagnostics;
pub mod inbox;
pub mod local;
mod lookup;
pub mod mail;
mod subject;
pub(crate) mod webhook;

pub use mail::Mail;
pub use webhook::Webhook;
