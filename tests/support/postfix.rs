//! A real Postfix as a customer's server, with its own folders and port.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use super::filters::{Filters, spf_service};
use super::maildir::Maildir;
use super::process::{attempt, attempt_with, output};
use super::{SOON, await_listening, eventually, free_address, scratch};

/// A running Postfix, stopped on drop.
#[derive(Debug)]
pub struct Postfix {
    address: SocketAddr,
    folder: tempfile::TempDir,
    _filters: Option<Filters>,
}

impl Postfix {
    /// Accept mail for these users of `domain`. An empty name stands for all users.
    pub fn start(domain: &str, users: &[&str]) -> Self {
        Self::with(domain, users, "")
    }

    /// The same, but other domains are rejected permanently. By default they are deferred.
    pub fn that_rejects_other_domains(domain: &str, users: &[&str]) -> Self {
        Self::with(domain, users, "smtpd_relay_restrictions = reject_unauth_destination\n")
    }

    /// Accept mail for all users, and send bounces for unknown ones to this server later.
    pub fn that_takes_all(domain: &str, users: &[&str], reports_to: SocketAddr) -> Self {
        let more = "smtpd_reject_unlisted_recipient = no\nsmtpd_delay_open_until_valid_rcpt = no\n";
        Self::with(domain, users, &(relay_host(reports_to) + more))
    }

    /// A sender, which takes mail for any domain and sends it to this server.
    pub fn that_relays_to(server: SocketAddr) -> Self {
        // With a shorter backoff, a message can be due while its delivery agent still locks it.
        // Postfix then logs "skipped, still being delivered", and postpones it by a minute.
        let more = "mynetworks = 127.0.0.0/8\nsmtpd_relay_restrictions = permit_mynetworks, reject\n\
                    minimal_backoff_time = 4s\nmaximal_backoff_time = 4s\n";
        Self::with("sender.test", &[], &(relay_host(server) + more))
    }

    /// A sender that looks up MX records at this resolver, and demands a certificate for the MX
    /// name from this authority.
    pub fn that_sends_by_mx(resolver: IpAddr, authority: &Path) -> Self {
        let (folder, address) = (scratch(), free_address());
        std::fs::write(folder.path().join("resolv.conf"), format!("nameserver {resolver}\n"))
            .unwrap();
        let more = format!(
            "mynetworks = 127.0.0.0/8\nsmtpd_relay_restrictions = permit_mynetworks, reject\n\
             smtp_tls_security_level = verify\nsmtp_tls_servername = hostname\n\
             smtp_tls_CAfile = {}\nin_flow_delay = 0\n\
             minimal_backoff_time = 1s\nmaximal_backoff_time = 2s\nqueue_run_delay = 1s\n",
            authority.display()
        );
        Self::run(folder, address, "sender.test", &[], (&more, &master_cf(address)), None)
    }

    /// A relay for `domain` that asks these milters.
    pub fn that_filters(domain: &str, milters: &str, next: SocketAddr) -> Self {
        Self::that_passes_on(domain, next, &format!("smtpd_milters = {milters}\n"))
    }

    /// A relay for `domain`, with more lines of `main.cf`.
    pub fn that_passes_on(domain: &str, next: SocketAddr, more: &str) -> Self {
        let (ip, port) = (next.ip(), next.port());
        let more = format!(
            "virtual_mailbox_domains =\nrelay_domains = {domain}\nrelay_transport = smtp\n\
             relayhost = [{ip}]:{port}\nsmtp_host_lookup = native\n{more}\
             in_flow_delay = 0\nsmtpd_error_sleep_time = 0\nsmtp_connection_cache_on_demand = no\n"
        );
        Self::with(domain, &[], &more)
    }

    /// A relay with the default limits and pauses, for these domains and their servers. It discards
    /// its bounces.
    pub fn that_relays(routes: &[(&str, SocketAddr)]) -> Self {
        let route = |(domain, to): &(&str, SocketAddr)| {
            format!("{domain}=smtp:[{}]:{}", to.ip(), to.port())
        };
        let table = routes.iter().map(route).collect::<Vec<_>>().join(", ");
        let more = format!(
            "transport_maps = inline:{{{table}}}\nrelay_domains = $transport_maps\n\
             default_transport = discard\nsmtp_host_lookup = native\n"
        );
        Self::with("relay.test", &[], &more)
    }

    /// A strict server: postscreen with all tests, SPF, greylisting, and Rspamd.
    pub fn strict(domain: &str, users: &[&str]) -> Self {
        let folder = scratch();
        output("chmod", &["755", &folder.path().display().to_string()]);
        let filters = Filters::start(folder.path());
        let more = filters.settings()
            + "postscreen_access_list =\npostscreen_greet_wait = 2s\n\
               postscreen_greet_action = enforce\n\
               postscreen_cache_map = btree:$data_directory/cache\n\
               postscreen_bare_newline_enable = yes\npostscreen_bare_newline_action = enforce\n\
               postscreen_non_smtp_command_enable = yes\npostscreen_pipelining_enable = yes\n";
        let address = free_address();
        let services = master_cf(address).replacen("- smtpd\n", "1 postscreen\n", 1)
            + &spf_service(folder.path())
            + "smtpd pass - - n - - smtpd\ndnsblog unix - - n - 0 dnsblog\n\
               tlsproxy unix - - n - 0 tlsproxy\n";
        Self::run(folder, address, domain, users, (&more, &services), Some(filters))
    }

    /// A smarthost that accepts mail for `domain` only after a login over TLS with this mechanism
    /// of Cyrus SASL. On port 465 it has implicit TLS.
    pub fn smarthost(
        address: SocketAddr,
        domain: &str,
        (cert, key): &(PathBuf, PathBuf),
        mechanism: &str,
        (user, password): (&str, &str),
    ) -> Self {
        let folder = scratch();
        let (path, (user, realm)) = (folder.path().display(), user.split_once('@').unwrap());
        let users = format!("{path}/sasldb");
        let words = ["saslpasswd2", "-c", "-p", "-f", &users, "-u", realm, user].map(str::to_owned);
        assert!(attempt_with(&words, password).status.success());
        output("chown", &["postfix", &users]);
        // Debian's Postfix looks only in this folder.
        std::fs::create_dir_all(folder.path().join("etc/sasl")).unwrap();
        let sasl =
            format!("auxprop_plugin: sasldb\nsasldb_path: {users}\nmech_list: {mechanism}\n");
        std::fs::write(folder.path().join("etc/sasl/smtpd.conf"), sasl).unwrap();
        let more = format!(
            "inet_interfaces = all\nsmtpd_tls_cert_file = {}\nsmtpd_tls_key_file = {}\n\
             smtpd_tls_security_level = encrypt\nsmtpd_tls_wrappermode = {}\n\
             smtpd_sasl_auth_enable = yes\ncyrus_sasl_config_path = {path}/etc/sasl\n\
             smtpd_relay_restrictions = permit_sasl_authenticated, reject\n",
            cert.display(),
            key.display(),
            if address.port() == 465 { "yes" } else { "no" },
        );
        Self::run(folder, address, domain, &[""], (&more, &master_cf(address)), None)
    }

    /// Accept mail for these users of `domain`, with more lines of `main.cf`.
    pub fn with(domain: &str, users: &[&str], more: &str) -> Self {
        let address = free_address();
        Self::run(scratch(), address, domain, users, (more, &master_cf(address)), None)
    }

    /// The same at another address than loopback.
    pub fn at(address: SocketAddr, domain: &str, users: &[&str], more: &str) -> Self {
        Self::run(scratch(), address, domain, users, (more, &master_cf(address)), None)
    }

    fn run(
        folder: tempfile::TempDir,
        address: SocketAddr,
        domain: &str,
        users: &[&str],
        (settings, services): (&str, &str),
        filters: Option<Filters>,
    ) -> Self {
        let path = folder.path();
        // Postfix processes run as other users and need access.
        output("chmod", &["755", &path.display().to_string()]);
        for name in ["etc", "queue", "data", "mail"] {
            std::fs::create_dir_all(path.join(name)).unwrap();
        }
        output("chown", &["postfix", &path.join("data").display().to_string()]);
        output("chown", &["nobody", &path.join("mail").display().to_string()]);
        let table: String = users.iter().map(|user| format!("{user}@{domain} box/\n")).collect();
        std::fs::write(path.join("etc/users"), table).unwrap();
        let main = without_overridden(&(main_cf(path, domain) + settings));
        std::fs::write(path.join("etc/main.cf"), main).unwrap();
        std::fs::write(path.join("etc/master.cf"), services).unwrap();
        let server = Self { address, folder, _filters: filters };
        server.begin();
        server
    }

    /// Start it again after [`Postfix::stop`].
    pub fn begin(&self) {
        let (resolver, etc) = (self.folder.path().join("resolv.conf"), self.etc());
        if resolver.exists() {
            let start = format!(
                "mount --bind {} /etc/resolv.conf; postfix -c {etc} start",
                resolver.display()
            );
            output("unshare", &["--mount", "sh", "-ec", &start]);
        } else {
            output("postfix", &["-c", &etc, "start"]);
        }
        await_listening(self.address);
    }

    /// Restart it with only these mailboxes.
    pub fn set_users(&self, addresses: &[String]) {
        let table: String = addresses.iter().map(|address| format!("{address} box/\n")).collect();
        self.await_empty_queue();
        self.stop();
        std::fs::write(self.folder.path().join("etc/users"), table).unwrap();
        self.begin();
    }

    /// Stop it at once.
    pub fn stop(&self) {
        output("postfix", &["-c", &self.etc(), "abort"]);
    }

    /// Its SMTP address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The mailbox with all delivered messages.
    pub fn mailbox(&self) -> Maildir {
        Maildir::at(&self.folder.path().join("mail/box"))
    }

    /// Wait until its mailbox has everything that it has accepted.
    pub fn await_empty_queue(&self) {
        // In the order in which messages pass them, so that none slips by.
        let queues = ["incoming", "active"].map(|name| self.folder.path().join("queue").join(name));
        let is_empty = |queue| std::fs::read_dir(queue).unwrap().next().is_none();
        eventually("an empty queue of Postfix", SOON, || queues.iter().all(is_empty));
    }

    /// Its log.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.log_file()).unwrap_or_default()
    }

    /// The path of its log.
    pub fn log_file(&self) -> PathBuf {
        self.folder.path().join("mail.log")
    }

    fn etc(&self) -> String {
        self.folder.path().join("etc").display().to_string()
    }
}

impl Drop for Postfix {
    fn drop(&mut self) {
        attempt("postfix", &["-c", &self.etc(), "abort"]);
    }
}

/// A `main.cf` with only the last value of each parameter.
///
/// Each daemon logs a warning about an overridden value, and `postlogd` sends that to its own
/// socket. If the others have filled the socket by then, it blocks, and `postfix abort` hangs.
pub fn without_overridden(main_cf: &str) -> String {
    let mut parameters: Vec<(&str, String)> = Vec::new();
    for line in main_cf.lines().filter(|line| !line.trim_start().starts_with('#')) {
        match (line.split_once('='), parameters.last_mut()) {
            (Some((name, _)), _) if !line.starts_with([' ', '\t']) => {
                parameters.retain(|(known, _)| *known != name.trim());
                parameters.push((name.trim(), format!("{line}\n")));
            }
            (_, Some((_, text))) => text.extend([line, "\n"]),
            (_, None) => assert!(line.trim().is_empty(), "not a parameter: {line}"),
        }
    }
    parameters.into_iter().map(|(_, text)| text).collect()
}

fn main_cf(folder: &Path, domain: &str) -> String {
    let id = |flag| output("id", &[flag, "nobody"]).trim().to_owned();
    format!(
        "compatibility_level = 3.6\n\
         queue_directory = {folder}/queue\n\
         data_directory = {folder}/data\n\
         maillog_file = {folder}/mail.log\n\
         maillog_file_prefixes = /\n\
         command_directory = /usr/sbin\n\
         daemon_directory = /usr/lib/postfix/sbin\n\
         myhostname = mail.{domain}\n\
         mydestination =\n\
         mynetworks = 192.0.2.0/24\n\
         local_header_rewrite_clients =\n\
         inet_interfaces = 127.0.0.1\n\
         inet_protocols = ipv4\n\
         smtputf8_enable = yes\n\
         smtpd_peername_lookup = no\n\
         smtpd_client_connection_count_limit = 0\n\
         virtual_mailbox_domains = {domain}\n\
         virtual_mailbox_maps = texthash:{folder}/etc/users\n\
         virtual_mailbox_base = {folder}/mail\n\
         virtual_mailbox_limit = 0\n\
         virtual_uid_maps = static:{uid}\n\
         virtual_gid_maps = static:{gid}\n\
         message_size_limit = 60000000\n",
        folder = folder.display(),
        uid = id("-u"),
        gid = id("-g"),
    )
}

/// With retries every second, the queue manager may leave a message in the incoming queue, which it
/// reads again when it wakes up: every 5 seconds instead of every 5 minutes.
fn master_cf(address: SocketAddr) -> String {
    format!(
        "{address} inet n - n - - smtpd\n\
         pickup unix n - n 60 1 pickup\n\
         cleanup unix n - n - 0 cleanup\n\
         qmgr unix n - n 5 1 qmgr\n\
         tlsmgr unix - - n 1000? 1 tlsmgr\n\
         rewrite unix - - n - - trivial-rewrite\n\
         bounce unix - - n - 0 bounce\n\
         defer unix - - n - 0 bounce\n\
         trace unix - - n - 0 bounce\n\
         verify unix - - n - 1 verify\n\
         proxymap unix - - n - - proxymap\n\
         error unix - - n - - error\n\
         retry unix - - n - - error\n\
         discard unix - - n - - discard\n\
         smtp unix - - n - - smtp\n\
         virtual unix - n n - - virtual\n\
         scache unix - - n - 1 scache\n\
         flush unix n - n 1000? 0 flush\n\
         anvil unix - - n - 1 anvil\n\
         postlog unix-dgram n - n - 1 postlogd\n"
    )
}

/// The settings that send all other mail to this server, with retries after a second or two.
fn relay_host(server: SocketAddr) -> String {
    let (ip, port) = (server.ip(), server.port());
    format!(
        "relayhost = [{ip}]:{port}\nsmtp_host_lookup = native\n\
         minimal_backoff_time = 1s\nmaximal_backoff_time = 2s\nqueue_run_delay = 1s\n"
    )
}
