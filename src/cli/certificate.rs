//! The `mxfleet name cert` commands, which manage the TLS certificates of MX names.

use mxfleet_admin::call::Call;
use mxfleet_admin::client::AdminClient;
use mxfleet_admin::names::certificates::{
    CertificateAdded, CertificateCall, CertificateRow, KeyPem,
};
use mxfleet_admin::names::{NameCall, NameRow};
use mxfleet_admin::protocol::Changed;
use mxfleet_inbound::connection::{CertificatePair, Pem};

use super::Output;
use super::cell::cells;
use super::output::{display_time, sanitize, write_out};

pub(super) fn run(
    call: CertificateCall,
    client: &AdminClient,
    output: Output,
) -> anyhow::Result<()> {
    match call {
        CertificateCall::Add { cert, key, published, .. } => {
            let key_file = Pem::read(&key)?;
            let pair = CertificatePair::from_pem(&Pem::read(&cert)?, &key_file)?;
            anyhow::ensure!(
                !pair.names.is_empty(),
                "the certificate has no DNS name in its subjectAltName; senders ignore the common \
                 name"
            );
            let (chain_pem, key_pem) = (pair.chain_pem(), KeyPem(key_file.text().to_owned()));
            let add = CertificateCall::Add { cert, key, chain_pem, key_pem, published };
            let added: CertificateAdded = client.call(&Call::Name(NameCall::Cert(add)))?;
            let message = match &added.waits_for {
                Some(waits_for) => {
                    format!("certificate stored; before it is served it waits for {waits_for}")
                }
                None => "certificate stored; every host serves it now".to_owned(),
            };
            output.message(&added, &message)?;
            warn_of_unknown_names(&pair.names, client)
        }
        CertificateCall::Remove { name, rsa, published } => {
            let message = format!("the certificate for {name} is removed");
            let remove = CertificateCall::Remove { name, rsa, published };
            let changed: Changed = client.call(&Call::Name(NameCall::Cert(remove)))?;
            output.message(&changed, &message)
        }
        CertificateCall::List => {
            let all: Vec<CertificateRow> = client.call(&Call::Name(NameCall::Cert(call)))?;
            let rows = all.iter().map(|row| {
                let rsa = if row.rsa { "yes" } else { "no" };
                cells![display_time(&row.ends), rsa, row.names, row.waits_for]
            });
            output.table(&all, &["EXPIRES", "RSA", "NAMES", "WAITS FOR"], rows)?;
            match output {
                Output::Table => write_faults(
                    &client.call::<Vec<NameRow>>(&Call::Name(NameCall::List { all: false }))?,
                ),
                Output::Json => Ok(()),
            }
        }
    }
}

/// Prints why the ACME server has issued no certificate, for each affected MX name. The lines are
/// meant to follow a table.
pub(super) fn write_faults(names: &[NameRow]) -> anyhow::Result<()> {
    for row in names {
        if let Some(fault) = &row.certificate_fault {
            write_out(&sanitize(&format!("\nno certificate for {}: {fault}", row.name)))?;
        }
    }
    Ok(())
}

/// Warns if a certificate has `names` that are not MX names of the fleet, because it is used only
/// for MX names.
fn warn_of_unknown_names(names: &[String], client: &AdminClient) -> anyhow::Result<()> {
    let list = NameCall::List { all: true };
    let rows: Vec<NameRow> = client.call(&Call::Name(list))?;
    let is_known = |name: &&String| {
        rows.iter().any(|row| {
            let parent = row.name.split_once('.').map_or("", |(_, parent)| parent);
            row.name == **name || name.strip_prefix("*.") == Some(parent)
        })
    };
    let unknown: Vec<&str> =
        names.iter().filter(|name| !is_known(name)).map(String::as_str).collect();
    if !unknown.is_empty() {
        let warning = format!("warning: the fleet has no MX name {}", unknown.join(", "));
        eprintln!("{}", sanitize(&warning));
    }
    Ok(())
}
