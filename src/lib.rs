//! mxfleet: a fleet of MX hosts that behaves as one mail relay.
//!
//! This crate is the top of the program: [`cli`] is the command line, and [`node`] creates and stops
//! everything. Each other folder of `src/` is a crate of its own. `ARCHITECTURE.md` lists them and
//! their invariants, and `GLOSSARY.md` the terms.

pub mod cli;
pub mod node;
