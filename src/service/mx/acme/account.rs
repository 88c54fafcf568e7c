//! The account of this host at an ACME server.

use std::io;
use std::path::Path;

use instant_acme::{Account, AccountCredentials, NewAccount};
use mxfleet_base::system::private;
use mxfleet_state::{State, settings};
use mxfleet_util::block_in_place;
use serde::{Deserialize, Serialize};

use super::client::Client;
use super::{AcmeOptions, IssueError};

/// The content of the account file: an ACME account and the directory URL of its server.
#[derive(Serialize, Deserialize)]
struct StoredAccount {
    directory: String,
    credentials: AccountCredentials,
}

/// The error types of an ACME server that has forgotten or deactivated an account, or has new terms
/// of service. A new account agrees to the new terms.
pub(super) const REJECTED_ACCOUNT_ERRORS: &[&str] =
    &["accountDoesNotExist", "unauthorized", "userActionRequired"];

/// Deletes the account file, so that the next order creates a new ACME account.
pub(super) fn forget(acme: &AcmeOptions) -> Result<(), IssueError> {
    let path = &acme.account_file;
    let failed = |source| IssueError::Account { path: path.clone(), source };
    block_in_place(|| std::fs::remove_file(path)).map_err(failed)
}

/// Loads this host's account for the ACME server at `directory`, or creates an account if there is
/// none.
pub(super) async fn open(
    acme: &AcmeOptions,
    client: &Client,
    state: &State,
    directory: &str,
) -> Result<Account, IssueError> {
    let builder = || Account::builder_with_http(Box::new(client.clone()));
    let path = &acme.account_file;
    let failed = |source| IssueError::Account { path: path.clone(), source };
    match read(path) {
        Ok(stored) if stored.directory == directory => {
            return Ok(builder().from_credentials(stored.credentials).await?);
        }
        Ok(_) => {} // it is an account of another server
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            tracing::warn!("{} is damaged; creating another ACME account", path.display());
        }
        Err(error) => return Err(failed(error)),
    }
    let address = state.settings().get(settings::service::ADDRESS);
    let address = address.map(|address| format!("mailto:{address}"));
    let contact: Vec<&str> = address.iter().map(String::as_str).collect();
    let new = NewAccount {
        contact: &contact,
        terms_of_service_agreed: true,
        only_return_existing: false,
    };
    let created = builder().create(&new, directory.to_owned(), None).await?;
    let (account, credentials) = created;
    let stored = StoredAccount { directory: directory.to_owned(), credentials };
    block_in_place(|| private::write_json(path, &stored)).map_err(failed)?;
    Ok(account)
}

fn read(path: &Path) -> io::Result<StoredAccount> {
    let invalid = |error| io::Error::new(io::ErrorKind::InvalidData, error);
    serde_json::from_slice(&std::fs::read(path)?).map_err(invalid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_owner_can_read_the_account_file() {
        use std::os::unix::fs::PermissionsExt as _;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("acme-account.json");
        assert_eq!(read(&path).err().unwrap().kind(), io::ErrorKind::NotFound);
        let credentials = serde_json::from_value(serde_json::json!({
            "id": "https://acme.test/1", "key_pkcs8": "AAAA", "directory": "https://acme.test/dir"
        }));
        let directory = "https://acme.test/dir".to_owned();
        private::write_json(&path, &StoredAccount { directory, credentials: credentials.unwrap() })
            .unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(read(&path).unwrap().directory, "https://acme.test/dir");
    }
}
