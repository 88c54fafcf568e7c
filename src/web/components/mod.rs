//! The HTML components that the console, the customer pages and the status page share.
//!
//! Pages load nothing from other sites, and work without JavaScript. The only script adds
//! conveniences, such as local times and buttons that copy a text.

mod assets;
mod chart;
mod csv_file;
mod flash;
mod form;
pub(crate) mod health;
mod layout;
pub(crate) mod mail;
mod message;
pub(crate) mod mx_records;
mod once;
mod outages;
mod parts;
pub(crate) mod prose;
pub(crate) mod queued;
mod reply;
pub(crate) mod side_by_side;
mod table;
pub(crate) mod time_format;
mod traffic;

pub use assets::Logo;
pub(crate) use assets::assets;
pub(crate) use chart::{Bar, Chart, Series};
pub(crate) use csv_file::csv_file;
pub(crate) use flash::{Flash, clear_flash, cookie};
pub(crate) use form::{Field, FormRejection, framework_error, read_form, read_long_form};
pub(crate) use layout::{
    Level, PageLayout, Width, css_class, exact_time, live, percent_encode, status_icon, time,
    time_from_rfc3339, url,
};
pub(crate) use mail::domain_search;
pub(crate) use message::history;
pub(crate) use once::{SentForms, hidden_fields, post_button, post_form, run_once};
pub(crate) use outages::outages;
pub(crate) use parts::{
    alert, card, copyable, empty_state, heading, incomplete_alert, name_list, number, pluralize,
    progress, properties, status, tiles,
};
pub(crate) use prose::{paragraphs, prose, readable};
pub(crate) use reply::reply;
pub(crate) use table::{Table, TableQuery};
pub use traffic::{interval_label, stats_gaps};
pub(crate) use traffic::{period_tabs, traffic};

/// The cookie with the secret of a session of the console.
pub(crate) const SESSION_COOKIE: &str = "mxfleet_console";
/// The content type of all pages.
pub(crate) const HTML: &str = "text/html; charset=utf-8";
