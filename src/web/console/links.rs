//! Links to the console pages of domains and customers.

use maud::{Markup, html};

use crate::components::{percent_encode, readable};

/// Renders a link to the console page of the domain `name`.
pub(super) fn domain_link(name: &str) -> Markup {
    html! { a href={ "/domains/" (percent_encode(name)) } { (readable(name)) } }
}

/// Renders a link to the console page of the customer `id`.
pub(super) fn customer_link(id: &str) -> Markup {
    html! { a href={ "/customers/" (percent_encode(id)) } { (id) } }
}
