//! mxfleet: a fleet of MX hosts that behaves as one mail relay.
//!
//! A message passes through [`inbound`], [`spool`], [`delivery`] and [`reports`]. Each folder is a
//! layer and uses only those below it in this list:
//!
//! - [`cli`]: the command line.
//! - [`node`]: creates and stops everything.
//! - [`interface`]: admin socket, web console, public site.
//! - [`service`]: MX names, letters, incidents, tests of servers.
//! - [`fleet`]: copies of mail on other hosts, queries to all nodes.
//! - [`inbound`]: from a sending server to the spool.
//! - [`reports`]: bounces, the blacklist, the trace.
//! - [`delivery`]: from the spool to the customer's server.
//! - [`spool`]: the durable queue. A client receives `250` only when its message is in it.
//! - [`base`]: SMTP, configuration, DNS, logs and metrics.
//!
//! `ARCHITECTURE.md` lists the invariants, and `GLOSSARY.md` the terms.

pub mod base;
pub mod cli;
pub mod delivery;
pub mod fleet;
pub mod inbound;
pub mod interface;
pub mod node;
pub mod reports;
pub mod service;
pub mod spool;
