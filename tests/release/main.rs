//! Packages, containers, upgrades, the fault injector, and tests with programs that Debian lacks.
//! `tests/run release` runs them.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test may panic")]
#![allow(unreachable_pub, clippy::missing_errors_doc, reason = "a test program has no interface")]

#[path = "../support/mod.rs"]
pub mod support;

mod ansible;
mod chaos;
mod from_postfix;
mod guide;
mod install;
mod octodns;
mod packages;
mod systemd;
mod tour;
mod upgrade;
