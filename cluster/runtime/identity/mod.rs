//! Who a node is and which hosts it knows: its files, keys and certificates.
//!
//! - [`data_dir`]: the node's folder.
//! - [`authority`]: the fleet's certificate authority (CA) signs certificates.
//! - [`keyring`]: the keys of the CA that this host has.
//! - [`vault`]: encrypts secrets in the replicated state with a key derived from the CA's.
//! - [`hosts`]: the hosts of the fleet with their public keys.

pub(crate) mod authority;
mod data_dir;
pub(crate) mod hosts;
pub(crate) mod keyring;
pub(crate) mod vault;

pub use self::data_dir::secret_files;
pub(crate) use self::data_dir::{DataDir, Identity, NEW_FLEET, StoredIdentity};
