//! The foundation of all other layers: SMTP types, the configuration file, access to the operating
//! system, DNS, MIME, SPF, DKIM and DMARC, the local store, logs and metrics.
//!
//! # Example
//!
//! A node begins with [`config::check()`], which turns the text of the configuration file into a
//! [`config::Config`] or returns all its problems.
//!
//! ```
//! let text = r#"
//!     [node]
//!     name = "mx1"
//!     hostname = "mx1.relay.example"
//!     data_dir = "/var/lib/mxfleet"
//!     [smtp]
//!     listen = ["127.0.0.1:2525"]
//! "#;
//! let config = mxfleet_base::config::check(text)?;
//! assert_eq!(config.node.name, "mx1");
//! assert_eq!(config.smtp.listen[0].port(), 2525);
//! # Ok::<(), Vec<mxfleet_base::config::Problem>>(())
//! ```

pub mod authentication;
pub mod config;
pub mod mime;
pub mod resolver;
pub mod share;
pub mod smtp;
pub mod store;
pub mod system;
pub mod telemetry;
#[cfg(feature = "testing")]
pub mod testing;
