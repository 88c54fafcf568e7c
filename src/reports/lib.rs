//! What follows a delivery: [`bounce`] notifies the sender of a failure, [`blacklist`] reports
//! rejected recipients to the fleet, [`trace`] records what happened to each message, and
//! [`stats`] counts it.

pub mod blacklist;
pub mod bounce;
pub mod stats;
pub mod trace;
