//! PowerDNS with SQLite. It has an HTTP API, and accepts dynamic updates only if it is given a key.

use std::net::SocketAddr;
use std::path::Path;

use super::process::output;

/// The key of the HTTP API.
pub const API_KEY: &str = "key-of-the-api";
const SCHEMA: &str = "/usr/share/pdns-backend-sqlite3/schema/schema.sqlite3.sql";

/// The address of the API of the server that answers at `address`.
pub fn api(address: SocketAddr) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 2], address.port()))
}

/// Load the zone files in `folder`, and return the command that serves them. `key` is the name and
/// the secret of a TSIG key.
pub(super) fn command<'a>(
    folder: &Path,
    address: SocketAddr,
    origins: impl Iterator<Item = &'a str>,
    key: Option<(&str, &str)>,
) -> Vec<String> {
    let (folder, port) = (folder.display(), address.port());
    let text = format!(
        "launch=gsqlite3\ngsqlite3-database={folder}/zones\ngsqlite3-dnssec=yes\n\
         socket-dir={folder}\nlocal-address={ip}\nlocal-port={port}\nsecurity-poll-suffix=\n\
         api=yes\napi-key={API_KEY}\nwebserver-address={api}\nwebserver-port={port}\n\
         webserver-allow-from=127.0.0.0/8\ndnsupdate={updates}\n",
        ip = address.ip(),
        api = api(address).ip(),
        updates = if key.is_some() { "yes" } else { "no" },
    );
    std::fs::write(format!("{folder}/pdns.conf"), text).unwrap();
    let create = format!(
        "import sqlite3; sqlite3.connect('{folder}/zones').executescript(open('{SCHEMA}').read())"
    );
    output("python3", &["-c", &create]);
    let config = format!("--config-dir={folder}");
    let pdnsutil = |words: &[&str]| output("pdnsutil", &[&[config.as_str()], words].concat());
    for origin in origins {
        pdnsutil(&["load-zone", origin, &format!("{folder}/{origin}.zone")]);
        pdnsutil(&["rectify-zone", origin]);
        if let Some((name, secret)) = key {
            pdnsutil(&["import-tsig-key", name, "hmac-sha256", secret]);
            pdnsutil(&["set-meta", origin, "TSIG-ALLOW-DNSUPDATE", name]);
        }
    }
    vec!["/usr/sbin/pdns_server".to_owned(), config]
}
