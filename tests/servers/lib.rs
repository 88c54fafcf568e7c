//! The scripted mail server and name server that all Rust tests with real sockets share.
//!
//! They use no code of the product, so they cannot share its mistakes.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "only tests use this")]
#![allow(clippy::missing_errors_doc, reason = "each error means that the connection has ended")]

pub mod corpus;
pub mod dns;
pub mod mail;
