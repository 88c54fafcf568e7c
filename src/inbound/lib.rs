//! Receives mail from sending servers and stores it in the spool.
//!
//! 1. [`connection`] accepts a client and moves bytes between its socket and a session.
//! 2. [`session`] is the server side of SMTP as a pure state machine.
//! 3. [`policy`] accepts or rejects each recipient. [`callout`] asks the customer's server.
//! 4. [`filter`] asks DNS lists, Rspamd and milters.

pub mod callout;
pub mod connection;
pub mod filter;
pub mod policy;
pub mod session;
