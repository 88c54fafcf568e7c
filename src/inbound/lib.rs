//! Receives mail from sending servers and stores it in the spool.
//!
//! 1. [`connection`] accepts a client and moves bytes between its socket and a session.
//! 2. [`session`] is the server side of SMTP as a pure state machine.
//! 3. [`policy`] accepts or rejects each recipient. [`callout`] asks the customer's server.
//! 4. [`filter`] asks DNS lists, Rspamd and milters.
//!
//! # Example
//!
//! The entry point is [`connection::serve`], which runs the SMTP sessions of one listener. All
//! listeners share one [`connection::Inbound`].
//!
//! ```
//! use std::{io, net::SocketAddr, sync::Arc};
//! use mxfleet_delivery::OwnHost;
//! use mxfleet_inbound::connection::{self, Inbound, Parts};
//! use mxfleet_spool::Spool;
//! use tokio_util::sync::CancellationToken;
//!
//! async fn receive(
//!     host: &OwnHost,
//!     parts: Parts<Spool>,
//!     stop: CancellationToken,
//! ) -> io::Result<()> {
//!     let listener = connection::listen(SocketAddr::from(([0, 0, 0, 0], 25)))?;
//!     // Each message is stored in `parts.intake`, and then passed to `parts.accepted`.
//!     let inbound = Arc::new(Inbound::new(host, parts));
//!     connection::serve(listener, inbound, stop).await;
//!     Ok(())
//! }
//! ```

pub mod callout;
pub mod connection;
pub mod filter;
pub mod policy;
pub mod session;
