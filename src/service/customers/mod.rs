//! Customers: their contacts, notifications to them, and the customer page.

pub mod mail;
pub mod onboarding;
pub mod portal;
