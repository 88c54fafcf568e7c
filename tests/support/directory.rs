//! Real directories: OpenLDAP, and Samba as a domain controller of Active Directory.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use super::ca::Ca;
use super::process::{Process, attempt, output};
use super::{SOON, await_listening, eventually, free_address, scratch};

const PASSWORD: &str = "Only-for-tests-1";

/// A running directory with TLS, stopped on drop.
#[derive(Debug)]
pub struct Directory {
    _server: Process,
    folder: tempfile::TempDir,
    uri: String,
    base: &'static str,
    account: &'static str,
}

impl Directory {
    /// OpenLDAP with these entries below `dc=acme`. Anonymous searches have the default limits.
    pub fn openldap(entries: &str) -> Self {
        let (folder, address, account) = (scratch(), free_address(), "cn=reader,dc=acme");
        let dir = folder.path().display().to_string();
        let (cert, key) = Ca::new(folder.path()).issue(&[&address.ip().to_string()]);
        let schemas = ["core", "cosine", "inetorgperson", "misc"];
        let schemas = schemas.map(|name| format!("include /etc/ldap/schema/{name}.schema\n"));
        let configuration = format!(
            "{}moduleload /usr/lib/ldap/back_mdb\nTLSCertificateFile {}\nTLSCertificateKeyFile {}\n\
             security simple_bind=128\ndatabase mdb\nsuffix dc=acme\ndirectory {dir}\n\
             limits dn.exact=\"{account}\" size=unlimited\n",
            schemas.concat(),
            cert.display(),
            key.display()
        );
        let configuration = write(folder.path(), "slapd.conf", &configuration);
        let entries = format!(
            "dn: dc=acme\nobjectClass: domain\n\n\
             dn: {account}\nobjectClass: person\nsn: x\nuserPassword: {PASSWORD}\n\n{entries}"
        );
        let entries = write(folder.path(), "entries.ldif", &entries);
        output("slapadd", &["-q", "-f", &configuration, "-l", &entries]);
        let uri = format!("ldap://{address}");
        let words = ["slapd", "-d", "0", "-f", &configuration, "-h", &uri].map(str::to_owned);
        let server = Process::start(&words, &folder.path().join("log"));
        await_listening(address);
        Self { _server: server, folder, uri, base: "dc=acme", account }
    }

    /// Active Directory with these entries below `cn=users,dc=ad,dc=test`.
    pub fn active_directory(entries: &str) -> Self {
        // Its ports are fixed, so it gets an address of its own.
        let [high, low] = free_address().port().to_be_bytes();
        let (folder, ip) = (scratch(), Ipv4Addr::new(127, 38, high, low));
        let dir = folder.path().display().to_string();
        let (cert, key) = Ca::new(folder.path()).issue(&[&ip.to_string()]);
        output("chmod", &["600", &key.display().to_string()]);
        let options = [
            format!("interfaces = {ip}/8\nbind interfaces only = yes\nserver services = ldap"),
            format!("pid directory = {dir}\nlog file = {dir}/log\nncalrpc dir = {dir}/rpc"),
            format!("tls certfile = {}\ntls keyfile = {}", cert.display(), key.display()),
            format!("tls cafile = {dir}/ca.pem\nvfs objects = dfs_samba4 acl_xattr xattr_tdb"),
            "ldb:nosync = true".to_owned(),
        ];
        std::fs::create_dir(folder.path().join("etc")).unwrap();
        let configuration = write(folder.path(), "etc/smb.conf", "");
        let provision = format!(
            "domain provision --realm=AD.TEST --domain=AD --host-name=dc --dns-backend=NONE \
             --adminpass={PASSWORD} --targetdir={dir} --configfile={configuration}"
        );
        let mut provision: Vec<&str> = provision.split(' ').collect();
        let options = options.iter().flat_map(|lines| lines.lines());
        provision.extend(options.flat_map(|option| ["--option", option]));
        output("samba-tool", &provision);
        let words = ["samba", "-F", "--no-process-group", "-M", "single", "-s", &configuration];
        let words = words.map(str::to_owned);
        let server = Process::start(&words, &folder.path().join("log"));
        await_listening(SocketAddr::from((ip, 636)));
        let (uri, base, account) =
            (format!("ldaps://{ip}"), "dc=ad,dc=test", "administrator@ad.test");
        let entries = write(folder.path(), "entries.ldif", entries);
        let trust = format!("LDAPTLS_CACERT={dir}/ca.pem");
        let add =
            [&trust, "ldapadd", "-x", "-H", &uri, "-D", account, "-w", PASSWORD, "-f", &entries];
        eventually("the entries", SOON, || attempt("env", &add).status.success());
        Self { _server: server, folder, uri, base, account }
    }

    /// The environment of the recipes, for an anonymous search.
    pub fn anonymous(&self) -> Vec<String> {
        vec![
            format!("LDAP_URI={}", self.uri),
            format!("LDAP_BASE={}", self.base),
            format!("LDAPTLS_CACERT={}/ca.pem", self.folder.path().display()),
        ]
    }

    /// The same for an account that may read everything.
    pub fn with_account(&self) -> Vec<String> {
        let password = write(self.folder.path(), "password", &format!("{PASSWORD}\n"));
        let account =
            [format!("LDAP_BIND_DN={}", self.account), format!("LDAP_PASSWORD_FILE={password}")];
        [self.anonymous(), account.to_vec()].concat()
    }

    /// The password of that account.
    pub fn password(&self) -> &str {
        PASSWORD
    }
}

fn write(folder: &Path, name: &str, text: &str) -> String {
    let path = folder.join(name);
    std::fs::write(&path, text).unwrap();
    path.display().to_string()
}
