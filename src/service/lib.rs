//! What the fleet does besides relaying: MX names, notifications to customers, incidents, tests of
//! customers' servers, mail to operators, and deletion of personal data.

pub mod customers;
pub mod doctor;
pub mod health;
pub mod incidents;
pub mod mx;
pub mod operators;
pub mod probe;
pub mod retention;
