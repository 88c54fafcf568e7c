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
pub(crate) mod quarantine;
pub(crate) mod queued;
pub(crate) mod side_by_side;
mod table;
pub(crate) mod time_format;
mod traffic;

pub(crate) use assets::assets;
pub(crate) use chart::{Bar, Chart, Series};
pub(crate) use form::{Field, FormRejection, read_form, read_long_form};
pub(crate) use layout::{
    Level, PageLayout, Width, css_class, exact_time, paragraphs, percent_encode, status_icon, time,
    time_from_rfc3339,
};
pub(crate) use message::history;
pub(crate) use outages::outages;
pub(crate) use parts::{
    alert, card, copyable, empty_state, heading, incomplete_alert, number, pluralize, progress,
    properties, status, tiles,
};
pub(crate) use table::{Table, TableQuery};
pub use traffic::{interval_label, stats_gaps};
pub(crate) use traffic::{period_tabs, traffic};

/// The content type of all pages.
pub(crate) const HTML: &str = "text/html; charset=utf-8";
