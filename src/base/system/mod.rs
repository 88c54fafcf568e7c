//! Interfaces to the operating system (clock, random numbers, file permissions, the supervisor),
//! and the limits that clients share ([`gate`] and [`quota`]).

pub mod client_network;
pub mod clock;
pub mod crypto;
pub mod gate;
pub mod http_client;
pub mod known_networks;
pub mod pid_file;
pub mod private;
pub mod public_address;
pub mod queue_clock;
pub mod quota;
pub mod random;
pub mod rate;
pub mod secret;
#[cfg(any(test, feature = "testing"))]
pub mod simulated;
pub mod source_address;
pub mod subprocess;
pub mod supervisor;
pub mod text_file;
