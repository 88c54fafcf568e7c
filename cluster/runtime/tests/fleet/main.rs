//! Fleets of real nodes in one process: loopback QUIC, real certificates and real disks.

mod members;
mod quorum;
mod recovery;
#[path = "../support/mod.rs"]
mod support;
mod versions;
