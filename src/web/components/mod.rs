//! The HTML components that the console, the customer pages and the status page share.
//!
//! Pages load nothing from other sites, and work without JavaScript. The only script adds buttons
//! that copy a text.

mod assets;
mod chart;
mod form;
pub(crate) mod health;
pub(crate) mod kept;
mod layout;
pub(crate) mod mail;
mod message;
pub(crate) mod mx_records;
mod outages;
mod parts;
pub(crate) mod side_by_side;
mod table;
mod traffic;
pub(crate) mod when;

pub(crate) use assets::assets;
pub(crate) use chart::{Bar, Chart, Series};
pub(crate) use form::{Field, Refused, fields, long_fields};
pub(crate) use layout::{
    Level, Shell, Width, class, exact_time, mark, paragraphs, query_value, time, time_of,
};
pub(crate) use message::history;
pub(crate) use outages::outages;
pub(crate) use parts::{
    alert, card, copyable, counted, empty, heading, incomplete, number, progress, properties,
    status, tiles,
};
pub(crate) use table::{Listing, Table};
pub use traffic::{interval, stats_gaps};
pub(crate) use traffic::{period_tabs, traffic};
