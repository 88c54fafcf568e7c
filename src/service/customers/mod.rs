//! Customers: their contacts, notifications to them, and their login links.

pub mod announcement;
pub mod links;
pub mod mail;
pub mod onboarding;
