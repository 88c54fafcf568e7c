//! Customers: their contacts, notifications to them, and the customer page.

pub mod announcement;
pub mod mail;
pub mod onboarding;
pub mod portal;
