//! The initial settings, MX names, customer and operator of a trial fleet.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use anyhow::bail;
use mxfleet_admin::call::Call;
use mxfleet_admin::client::{AdminClient, ClientError};
use mxfleet_admin::customers::{CustomerArgs, CustomerCall, CustomerValues};
use mxfleet_admin::domains::{DomainArgs, DomainCall, DomainValues};
use mxfleet_admin::hosts::{HostCall, HostRow};
use mxfleet_admin::names::{NameCall, NameRow};
use mxfleet_admin::notifications::{DkimRecordRow, NotificationCall};
use mxfleet_admin::operators::{LoginLinkRow, NewOperatorRow, OperatorCall};
use mxfleet_admin::own::Own;
use mxfleet_admin::protocol::{ApiError, CallOptions, Changed, ErrorKind};
use mxfleet_admin::settings::SettingsCall;
use mxfleet_base::resolver::NEGATIVE_TTL_MIN;
use mxfleet_service::mx::records::preferences;
use mxfleet_state::names::NameStatus;
use tokio::time::{Instant, sleep};

use super::fleet_file::NodeEntry;
use super::{POLL_INTERVAL, START_TIMEOUT, retry};
use crate::notification::zone_line;

pub(super) const OPERATOR: &str = "dev";
const DEMO_CUSTOMER: &str = "demo";
pub(super) const DEMO_DOMAIN: &str = "example.test";

pub(super) const ZONE: &str = "relay.test";
/// The MX names of the first three hosts. The demo customer uses the first two names.
pub(super) const MX_NAMES: [&str; 3] = ["mx-a.relay.test", "mx-b.relay.test", "mx-c.relay.test"];
/// The initial settings of a trial fleet. They shorten to seconds what takes hours or days in a
/// real fleet.
const SETTINGS: [(&str, &str); 10] = [
    ("mx.zone", ZONE),
    ("mx.ttl_during_move", "1s"),
    ("mx.ttl", "2s"),
    ("mx.survey_interval", "5s"),
    ("mx.unused_after", "10s"),
    ("mx.failover_after", "30s"),
    ("incident.after", "10s"),
    ("delivery.address_notice", "0s"),
    ("service.address", "support@example.net"),
    ("service.operators", "operators@example.net"),
];

/// Returns the MX names that customers are initially assigned in a fleet of this size.
pub(super) fn initial_mx_names(nodes: usize) -> &'static [&'static str] {
    &MX_NAMES[..nodes.min(2)]
}

/// Formats the MX records that point `domain` to `names`, as lines of a zone file.
pub(super) fn mx_records(domain: &str, names: &[&str]) -> String {
    let line = |(preference, name)| format!("{domain}. MX {preference} {name}.\n");
    preferences().zip(names).map(line).collect()
}

/// Returns the initial MX records of the demo domain and of `acme.test`, for a fleet of this size.
pub(super) fn records(nodes: usize) -> String {
    let names = &MX_NAMES[..nodes.min(MX_NAMES.len())];
    let last = &names[names.len().saturating_sub(2)..];
    [mx_records(DEMO_DOMAIN, initial_mx_names(nodes)), mx_records("acme.test", last)].concat()
}

/// Adds the settings, MX names and demo customer through the node `entry`. A later start keeps the
/// user's changes, except to the URLs and the demo route.
pub(super) async fn set_up(
    entry: &NodeEntry,
    nodes: &[NodeEntry],
    smtp: SocketAddr,
    dns: SocketAddr,
) -> anyhow::Result<()> {
    let admin = AdminClient::new(Some(entry.admin.clone()), CallOptions::default())?;
    for (name, address) in [("console.url", &entry.console), ("site.url", &entry.http)] {
        set(&admin, name, format!("http://{address}")).await?;
    }
    add_addresses(&admin).await?;
    if names(&admin).await?.is_empty() {
        for (name, value) in SETTINGS {
            set(&admin, name, value.to_owned()).await?;
        }
        set(&admin, "mx.dns_primary", dns.to_string()).await?;
        // Bounces and notifications for any domain arrive in the mailbox of the simulated server.
        set(&admin, "delivery.smarthost", smtp.to_string()).await?;
        add_names(&admin, nodes).await?;
    }
    add_demo(&admin, smtp, nodes.len()).await
}

async fn change(admin: &AdminClient, call: Call) -> Result<Changed, ClientError> {
    retry(|| admin.call_async(&call)).await
}

async fn set(admin: &AdminClient, name: &str, value: String) -> Result<Changed, ClientError> {
    let set = SettingsCall::Set { name: name.to_owned(), value: Some(value) };
    change(admin, Call::Settings(set)).await
}

async fn names(admin: &AdminClient) -> Result<Vec<NameRow>, ClientError> {
    admin.call_async(&Call::Name(NameCall::List { all: true })).await
}

/// Gives each host a loopback address, because other hosts and `doctor` connect to it.
async fn add_addresses(admin: &AdminClient) -> anyhow::Result<()> {
    let hosts: Vec<HostRow> = admin.call_async(&Call::Host(HostCall::List)).await?;
    for host in hosts.into_iter().filter(|host| host.addresses.is_empty()) {
        let addresses = vec![Ipv4Addr::new(127, 0, 25, u8::try_from(host.id)?).into()];
        let set = HostCall::Set { name: host.name, addresses, outbound: Vec::new(), zone: None };
        change(admin, Call::Host(set)).await?;
    }
    Ok(())
}

/// Adds an MX name for each of the first hosts, and waits until the names are in DNS.
async fn add_names(admin: &AdminClient, nodes: &[NodeEntry]) -> anyhow::Result<()> {
    for (name, node) in MX_NAMES.iter().zip(nodes) {
        let (name, host) = ((*name).to_owned(), node.name.clone());
        change(admin, Call::Name(NameCall::Add { name, host, starts_at: None, published: false }))
            .await?;
    }
    let deadline = Instant::now() + START_TIMEOUT;
    while names(admin).await?.iter().any(|row| row.state == NameStatus::Planned) {
        if Instant::now() > deadline {
            bail!("the MX names do not appear in the simulated DNS; see the file node.log of mx1");
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Appends the DKIM record of the fleet to `zone_file`, unless it is there, and waits until the node
/// has forgotten that it was missing.
pub(super) async fn publish_dkim_record(
    admin: &AdminClient,
    zone_file: &Path,
) -> anyhow::Result<()> {
    let call = Call::Notification(NotificationCall::Dkim { replace: false });
    let rows = retry(|| admin.call_async::<Vec<DkimRecordRow>>(&call)).await?;
    let zone = std::fs::read_to_string(zone_file)?;
    if let Some(row) = rows.iter().find(|row| !zone.contains(&row.name)) {
        std::fs::write(zone_file, format!("{zone}{}\n", zone_line(row)))?;
        sleep(NEGATIVE_TTL_MIN).await;
    }
    Ok(())
}

/// Adds a customer, unless it exists. The customer's notifications go to the simulated server.
pub(super) async fn add_customer(
    admin: &AdminClient,
    id: &str,
    name: &str,
    nodes: usize,
) -> Result<(), ClientError> {
    let contact = if id == DEMO_CUSTOMER { "ops" } else { id };
    let values = CustomerValues {
        name: Some(name.to_owned()),
        contacts: Some(vec![format!("{contact}@{DEMO_DOMAIN}")]),
        names: Some(initial_mx_names(nodes).iter().map(ToString::to_string).collect()),
        ..CustomerValues::default()
    };
    let customer = CustomerArgs { id: id.to_owned(), values, ..CustomerArgs::default() };
    ignore_conflict(change(admin, Call::Customer(CustomerCall::Add(customer))).await)
}

/// Adds a domain for `customer`, unless the domain exists.
pub(super) async fn add_domain(
    admin: &AdminClient,
    name: &str,
    customer: &str,
    values: DomainValues,
) -> Result<(), ClientError> {
    let values = DomainValues { customer: Own::given(customer.to_owned()), ..values };
    let new = DomainArgs { name: name.to_owned(), values, ..DomainArgs::default() };
    ignore_conflict(change(admin, Call::Domain(DomainCall::Add(new.into()))).await)
}

/// Creates the customer `demo` with the domain `example.test`, whose mail goes to the simulated
/// server.
async fn add_demo(admin: &AdminClient, smtp: SocketAddr, nodes: usize) -> anyhow::Result<()> {
    add_customer(admin, DEMO_CUSTOMER, "Demo", nodes).await?;
    let values = DomainValues { route: Own::given(smtp.to_string()), ..DomainValues::default() };
    add_domain(admin, DEMO_DOMAIN, DEMO_CUSTOMER, values.clone()).await?;
    // Set the route again, because the simulated server may have a new port since the last start.
    let routed = DomainArgs { name: DEMO_DOMAIN.to_owned(), values, ..DomainArgs::default() };
    change(admin, Call::Domain(DomainCall::Set(routed.into()))).await?;
    Ok(())
}

/// Returns a new login link to the console for the admin `dev`, who is added at the first start.
pub(super) async fn login_link(admin: &AdminClient) -> Result<String, ClientError> {
    let (name, role) = (OPERATOR.to_owned(), "admin".to_owned());
    let add = Call::Operator(OperatorCall::Add { name: name.clone(), role, expires_at: None });
    ignore_conflict(retry(|| admin.call_async::<NewOperatorRow>(&add)).await)?;
    let link = Call::Operator(OperatorCall::Link { name });
    Ok(retry(|| admin.call_async::<LoginLinkRow>(&link)).await?.link)
}

fn ignore_conflict<T>(added: Result<T, ClientError>) -> Result<(), ClientError> {
    match added {
        Err(ClientError::Api(ApiError { kind: ErrorKind::Conflict, .. })) | Ok(_) => Ok(()),
        Err(error) => Err(error),
    }
}
