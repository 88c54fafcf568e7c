//! What all layers use: the elements of SMTP, the configuration file, the operating system, DNS,
//! MIME, SPF, DKIM and DMARC, the local store, logs and metrics.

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
