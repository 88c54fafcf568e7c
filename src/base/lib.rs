//! The foundation of all other layers: SMTP types, the configuration file, access to the operating
//! system, DNS, MIME, SPF, DKIM and DMARC, the local store, logs and metrics.

pub mod authentication;
pub mod config;
pub mod mime;
pub mod resolver;
pub mod smtp;
pub mod store;
pub mod system;
pub mod telemetry;
#[cfg(feature = "testing")]
pub mod testing;
