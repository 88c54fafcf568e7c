//! What the fleet does besides relaying: MX names, notifications to customers, incidents, tests of
//! customers' servers, the health of hosts, mail to operators, and deletion of personal data.
//! [`mail_path`] connects the lower layers, which relay.
//!
//! # Example
//!
//! Each subject has its own entry point, which a node creates, and then starts with a supervisor.
//! The main ones are [`mail_path::MailPath`] and [`mx::MxControllers`].
//!
//! ```
//! use mxfleet_service::health::Monitor;
//! use mxfleet_service::mx::MxControllers;
//! use mxfleet_util::workers::Supervisor;
//!
//! async fn run(controllers: MxControllers, health: Monitor, workers: Supervisor) {
//!     controllers.start(&workers);
//!     health.start(&workers);
//!     workers.shut_down().await;
//! }
//! ```

pub mod customers;
pub mod doctor;
pub mod health;
pub mod incidents;
pub mod mail_path;
pub mod mx;
pub mod operators;
pub mod probe;
pub mod report;
pub mod retention;
