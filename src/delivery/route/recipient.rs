//! Finds the customer's domain and the queue of a recipient, and rewrites addresses in alias
//! domains.

use mxfleet_base::smtp::{Address, Recipient};
use mxfleet_state::{Route, State};

use super::Router;

/// Returns the recipient for which mail to `address` is checked, queued and delivered, with its
/// owner, alias and wildcard resolved.
pub fn resolve(state: &State, address: Address) -> Recipient {
    let mut to = Recipient::new(address);
    let Some(row) = state.row_of(to.address.domain()) else { return to };
    to.owner = Some(row.owner);
    if let Some(target) = row.alias_of() {
        to.rewrite_domain(target);
    } else if row.is_wildcard() {
        (to.wildcard, to.has_own_mx) = (Some(row.name.as_str().into()), row.route == Route::Mx);
    }
    to
}

impl Router {
    /// Moves a recipient into the queue of its wildcard if its subdomain has the MX records of the
    /// wildcard in DNS (RFC 4592). Anybody can make up such subdomains, so they must not get a
    /// queue each. If DNS does not answer, the subdomain keeps its own queue, which is still
    /// correct.
    pub async fn share_wildcard_queue(&self, to: &mut Recipient) {
        let (own, shared) = tokio::join!(
            self.dns.mx_records(to.address.domain()),
            self.dns.mx_records(to.domain_or_wildcard())
        );
        if let (Ok(mut own), Ok(mut shared)) = (own, shared) {
            own.sort();
            shared.sort();
            to.has_own_mx = own.is_empty() || own != shared;
        }
    }
}
