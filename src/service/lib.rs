//! What the fleet does besides relaying: MX names, notifications to customers, incidents, tests of
//! customers' servers, the health of hosts, mail to operators, and deletion of personal data.
//!
//! # Example
//!
//! Each subject has its own entry point, which a node builds from its parts and runs until it
//! stops. The main ones are [`mx::MxControllers`] and [`incidents::Incidents`].
//!
//! ```
//! use mxfleet_service::incidents::{self, Incidents};
//! use mxfleet_service::mx::{MxControllers, MxParts};
//! use mxfleet_util::workers::Supervisor;
//!
//! fn start(mx_parts: MxParts, incident_parts: incidents::Parts, workers: &Supervisor) {
//!     let controllers = MxControllers::new(mx_parts);
//!     let incidents = Incidents::new(incident_parts);
//!     controllers.start(workers);
//!     incidents.start(workers);
//! }
//! ```

pub mod customers;
pub mod doctor;
pub mod health;
pub mod incidents;
pub mod mx;
pub mod operators;
pub mod probe;
pub mod retention;
