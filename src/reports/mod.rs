//! What follows a delivery: [`bounce`] notifies the sender of a failure, [`blacklist`] reports
//! rejected recipients to the fleet, and [`trace`] records what happened to each message.

pub mod blacklist;
pub mod bounce;
pub mod trace;
