//! The `mxfleet customer` commands, which list, add, change and remove customers.

use mxfleet_admin::call::Call;
use mxfleet_admin::client::AdminClient;
use mxfleet_admin::customers::{CustomerArgs, CustomerCall, CustomerFilter, CustomerRow, LinkRow};
use mxfleet_admin::protocol::{Changed, serialized_name};

use super::cell::cells;
use super::output::{display_time, print_one, write_json, write_out};
use super::{Output, pagination};

pub(super) fn run(call: CustomerCall, client: &AdminClient, output: Output) -> anyhow::Result<()> {
    let message = match &call {
        CustomerCall::List(filter) => {
            let call = |page| {
                Call::Customer(CustomerCall::List(CustomerFilter { page, ..filter.clone() }))
            };
            return list(
                &pagination::read(client, &filter.page, call, |row: &CustomerRow| &row.id)?,
                output,
            );
        }
        CustomerCall::Show { .. } => {
            return print_one(client.call(&Call::Customer(call))?, output, list);
        }
        CustomerCall::Link { .. } => {
            return print_login_link(&client.call(&Call::Customer(call))?, output);
        }
        CustomerCall::Add(CustomerArgs { id, .. }) => format!("customer {id} added"),
        CustomerCall::Set(CustomerArgs { id, .. }) => format!("customer {id} changed"),
        CustomerCall::Suspend { id } => {
            format!("customer {id} suspended: mail to its domains is rejected with 450")
        }
        CustomerCall::Resume { id } => format!("customer {id} is active again"),
        CustomerCall::Remove { id } => format!("customer {id} removed"),
    };
    let changed: Changed = client.call(&Call::Customer(call))?;
    output.print_change_or_noop(&changed, &message)
}

/// Prints a customer's login link. Only the link goes to standard output, so that scripts can use
/// it.
fn print_login_link(row: &LinkRow, output: Output) -> anyhow::Result<()> {
    if output == Output::Json {
        return write_json(row);
    }
    write_out(&row.link)?;
    eprintln!("valid until {}", display_time(&row.ends));
    if row.link.starts_with('/') {
        eprintln!("set site.url to get the whole URL, or prepend the address of a status page");
    }
    Ok(())
}

fn list(customers: &Vec<CustomerRow>, output: Output) -> anyhow::Result<()> {
    let header = ["CUSTOMER", "STATUS", "NAME", "CONTACTS", "MX NAMES", "REPORT"];
    let rows = customers.iter().map(|row| {
        cells![
            row.id,
            serialized_name(row.status),
            row.name,
            row.contacts,
            row.names,
            serialized_name(row.report)
        ]
    });
    output.table(customers, &header, rows)
}
