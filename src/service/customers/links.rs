//! Login links to customer pages: creating them, and mailing them to contacts.
//!
//! **Invariant:** the secret of a link is in the notification and in the URL of the page only. The
//! replicated state has its hash; logs and metrics contain neither.

use std::time::Duration;

use mxfleet_base::smtp::Address;
use mxfleet_base::system::clock::wall_time;
use mxfleet_base::system::secret::Secret;
use mxfleet_cluster::{Cluster, ProposeError};
use mxfleet_inbound::policy::contacts::{contacts, customers_of};
use mxfleet_state::customers::Customer;
use mxfleet_state::links::{LinkCommand, LinkRequest};
use mxfleet_state::{Command, CommandError, Request, State, settings};
use mxfleet_util::random_id;
use tokio::time::sleep;

use crate::customers::mail::variables::{KindVariables, Time};
use crate::customers::mail::{Draft, MailError, Mailer, NotificationKind};

/// The maximum number of customers for which one request mails links to the same contact.
const CUSTOMERS_MAX: usize = 5;
/// How often a requested link is proposed to the fleet before the request is abandoned.
const ATTEMPTS_MAX: usize = 12;
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// The contacts to whom a login link is mailed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Recipient {
    /// The link goes to all contacts of the customer that owns this domain, given in lowercase
    /// A-labels.
    Domain(String),
    /// The link goes to the contact with this address.
    Contact(Address),
}

/// Why a login link could not be created or mailed.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// Proposing the link to the fleet failed, or its outcome is unknown.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The replicated state rejected the link.
    #[error(transparent)]
    Refused(#[from] CommandError),
    /// The notification was not queued.
    #[error(transparent)]
    Mail(#[from] MailError),
    /// The link's URL cannot be built, because `site.url` is not set.
    #[error("the address of the site is not configured; set site.url")]
    NoSiteUrl,
    /// The operating system provides no random bytes for the link's secret.
    #[error("the system provides no random bytes")]
    NoRandomness,
}

/// Creates and mails login links.
#[derive(Clone)]
pub struct Links {
    cluster: Cluster,
    mailer: Mailer,
}

impl Links {
    /// Creates the service for login links, which mails them through `mailer`.
    pub fn new(cluster: Cluster, mailer: Mailer) -> Self {
        Self { cluster, mailer }
    }

    /// Creates a login link without mailing it, for the operator that has `requested` it.
    ///
    /// # Errors
    ///
    /// Returns [`LinkError::Refused`] if the fleet rejects the link, as for an unknown customer,
    /// [`LinkError::Propose`] if the proposal fails, and [`LinkError::NoRandomness`] if no
    /// secret can be generated.
    pub async fn issue(
        &self,
        customer: &str,
        requested: LinkRequest,
        actor: &str,
    ) -> Result<Secret, LinkError> {
        let (secret, request) = new_link_request(customer, actor, requested)?;
        self.cluster.propose(request).await??;
        Ok(secret)
    }

    /// Mails login links to the matching contacts, unless they already have too many. Do not let a
    /// visitor wait for this call: its duration reveals whether any contact matches.
    ///
    /// The links lead to `path` below the customer's page.
    pub async fn mail(&self, recipient: &Recipient, path: &str) {
        let requested = match recipient {
            Recipient::Domain(_) => LinkRequest::Domain,
            Recipient::Contact(address) => LinkRequest::Contact(address.as_str().to_lowercase()),
        };
        let (state, recipient) = (self.cluster.view(), recipient.clone());
        let lookup = tokio::task::spawn_blocking(move || matching_contacts(&state, &recipient));
        let found = lookup.await.unwrap_or_else(|error| {
            tracing::error!(%error, "cannot look up the contacts for a link");
            Vec::new()
        });
        for (customer, to) in found {
            let id = &customer.id;
            if !self.cluster.view().links().may_mail(id, &requested, wall_time()) {
                tracing::info!(
                    customer = id,
                    "did not mail another link: earlier ones are still valid"
                );
            } else if let Err(error) = self.mail_to(&customer, &to, requested.clone(), path).await {
                tracing::warn!(customer = id, %error, "cannot mail a link");
            } else {
                tracing::info!(customer = id, "mailed a link to the contacts");
            }
        }
    }

    async fn mail_to(
        &self,
        customer: &Customer,
        to: &[Address],
        requested: LinkRequest,
        path: &str,
    ) -> Result<(), LinkError> {
        let (secret, request) = new_link_request(&customer.id, &actor(customer), requested)?;
        let state = self.cluster.view();
        let url = url(&state, &secret).ok_or(LinkError::NoSiteUrl)?;
        self.mailer.check_can_queue(&state)?;
        self.propose_with_retries(request).await?;
        let state = self.cluster.view();
        let recorded = state.links().customer(&secret.hash(), wall_time());
        let lifetime = state.settings().get(settings::customer::LINK_LIFETIME);
        let ends_at = recorded.map_or_else(|| wall_time() + lifetime, |(_, ends)| ends);
        let facts = KindVariables::LoginLink { link: url + path, ends: Time(ends_at) };
        let id = format!("link-{:032x}", random_id());
        let notification = Draft::new(NotificationKind::LoginLink, id, &state, customer, facts);
        Ok(self.mailer.queue(&state, to, &notification).await?)
    }

    /// Proposes a new link, and retries while there is no quorum, because the visitor expects the
    /// link.
    async fn propose_with_retries(&self, request: Request) -> Result<(), LinkError> {
        let mut attempts = 1;
        loop {
            match self.cluster.propose(request.clone()).await {
                Err(ProposeError::NoQuorum | ProposeError::Unknown { .. })
                    if attempts < ATTEMPTS_MAX =>
                {
                    attempts += 1;
                    sleep(RETRY_PAUSE).await;
                }
                decided => {
                    decided??;
                    return Ok(());
                }
            }
        }
    }
}

/// Returns the URL of a login link, or `None` if `site.url` is not set.
pub fn url(state: &State, secret: &Secret) -> Option<String> {
    let site = state.settings().get(settings::site::URL)?;
    Some(format!("{site}{}", path(secret)))
}

/// Returns the URL path of the page that a login link opens.
pub fn path(secret: &Secret) -> String {
    format!("/customer/{}", secret.reveal())
}

/// Returns the name of `customer` as an actor in the audit log.
pub fn actor(customer: &Customer) -> String {
    format!("customer {}", customer.id)
}

fn new_link_request(
    customer: &str,
    actor: &str,
    request: LinkRequest,
) -> Result<(Secret, Request), LinkError> {
    let secret = Secret::new().ok_or(LinkError::NoRandomness)?;
    let (hash, customer) = (secret.hash(), customer.to_owned());
    let command = Command::Link(LinkCommand::Issue { hash, customer, request });
    Ok((secret, Request::new(random_id(), actor, wall_time(), command)))
}

/// Returns the customers that match `recipient`, each with the addresses that its link is mailed
/// to.
fn matching_contacts(state: &State, recipient: &Recipient) -> Vec<(Customer, Vec<Address>)> {
    let found: Vec<_> = match recipient {
        Recipient::Domain(domain) => {
            let customer =
                state.row_of(domain).and_then(|row| state.customers().get(&row.customer));
            customer.into_iter().map(|row| (row.clone(), contacts(row))).collect()
        }
        Recipient::Contact(address) => {
            let all = customers_of(state, address, CUSTOMERS_MAX).into_iter();
            all.map(|(row, to)| (row.clone(), to)).collect()
        }
    };
    found.into_iter().filter(|(_, to)| !to.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use mxfleet_state::customers::{CustomerCommand, CustomerStatus};
    use mxfleet_state::domains::{Domain, DomainCommand};
    use mxfleet_util::UnixTime;

    use super::*;

    async fn state() -> std::sync::Arc<State> {
        let cluster = Cluster::detached();
        let customer = |id: &str, contacts: &[&str]| {
            Command::Customer(CustomerCommand::Add(Customer {
                id: id.to_owned(),
                name: id.to_owned(),
                contacts: contacts.iter().map(ToString::to_string).collect(),
                status: CustomerStatus::Active,
            }))
        };
        let domain = |name: &str, customer: &str| {
            Command::Domain(DomainCommand::Add(Domain::new(name, customer, "mx".parse().unwrap())))
        };
        for command in [
            customer("acme", &["Ops@Acme.test", "boss@acme.test"]),
            customer("bolt", &["ops@acme.test", "bad@-"]),
            customer("mute", &["bad@-"]),
            domain("acme.test", "acme"),
            domain("mute.test", "mute"),
        ] {
            let request = Request::new(random_id(), "test", UnixTime::EPOCH, command);
            cluster.propose(request).await.unwrap().unwrap();
        }
        cluster.view()
    }

    fn found(state: &State, recipient: &Recipient) -> Vec<String> {
        let words = |(customer, to): (Customer, Vec<Address>)| {
            let to: Vec<String> = to.iter().map(ToString::to_string).collect();
            format!("{}: {}", customer.id, to.join(" "))
        };
        matching_contacts(state, recipient).into_iter().map(words).collect()
    }

    #[tokio::test]
    async fn a_domain_stands_for_all_contacts_and_a_contact_for_itself() {
        let state = state().await;
        let domain = |name: &str| found(&state, &Recipient::Domain(name.to_owned()));
        assert_eq!(domain("acme.test"), ["acme: Ops@Acme.test boss@acme.test"]);
        assert!(domain("mute.test").is_empty() && domain("else.test").is_empty());
        let contact =
            |text| found(&state, &Recipient::Contact(Address::parse(text, true).unwrap()));
        assert_eq!(contact("oPs@acme.TEST"), ["acme: Ops@Acme.test", "bolt: ops@acme.test"]);
        assert_eq!(contact("boss@acme.test"), ["acme: boss@acme.test"]);
        assert!(contact("boss@bolt.test").is_empty());
    }

    #[tokio::test]
    async fn a_link_needs_the_address_of_the_site() {
        let state = state().await;
        let secret = Secret::new().unwrap();
        assert_eq!(url(&state, &secret), None);
    }
}
