//! What a trial fleet has from the start.

use super::fleet_file::NodeEntry;
use super::retry;
use crate::interface::admin::call::Call;
use crate::interface::admin::client::{AdminClient, ClientError};
use crate::interface::admin::customers::{CustomerArgs, CustomerCall, CustomerValues};
use crate::interface::admin::domains::{DomainArgs, DomainCall, DomainValues};
use crate::interface::admin::own::Own;
use crate::interface::admin::protocol::{ApiError, CallOptions, Changed, ErrorKind};
use crate::interface::admin::settings::SettingsCall;

const DEMO_CUSTOMER: &str = "demo";
pub(super) const DEMO_DOMAIN: &str = "example.test";

/// Create customer `demo` with `example.test`, whose mail goes to the simulated server.
pub(super) async fn set_up(entry: &NodeEntry, smtp: &str) -> anyhow::Result<()> {
    let admin = AdminClient::new(Some(entry.admin.clone()), CallOptions::default())?;
    let values = CustomerValues {
        name: Some("Demo".to_owned()),
        contacts: Some(vec![format!("ops@{DEMO_DOMAIN}")]),
        ..CustomerValues::default()
    };
    let customer = CustomerArgs { id: DEMO_CUSTOMER.to_owned(), values, version: None };
    let customer = Call::Customer(CustomerCall::Add(customer));
    unless_there(retry(|| admin.call_async::<Changed>(&customer)).await)?;
    let values = DomainValues { route: Own::given(smtp.to_owned()), ..DomainValues::default() };
    let routed = DomainArgs { name: DEMO_DOMAIN.to_owned(), values, ..DomainArgs::default() };
    let mut new = routed.clone();
    new.values.customer = Own::given(DEMO_CUSTOMER.to_owned());
    let add = Call::Domain(DomainCall::Add(new.into()));
    unless_there(retry(|| admin.call_async::<Changed>(&add)).await)?;
    for (name, address) in [("console.url", &entry.console), ("site.url", &entry.http)] {
        let value = Some(format!("http://{address}"));
        let set = Call::Settings(SettingsCall::Set { name: name.to_owned(), value });
        retry(|| admin.call_async::<Changed>(&set)).await?;
    }
    // The simulated server may have a new port. Other changes by the user are kept.
    let set = Call::Domain(DomainCall::Set(routed.into()));
    retry(|| admin.call_async::<Changed>(&set)).await?;
    Ok(())
}

fn unless_there(added: Result<Changed, ClientError>) -> Result<(), ClientError> {
    match added {
        Err(ClientError::Api(ApiError { kind: ErrorKind::Conflict, .. })) | Ok(_) => Ok(()),
        Err(error) => Err(error),
    }
}
