//! A real Exim as a customer's server, from the folder where `tests/install` unpacked it: Debian's
//! package conflicts with Postfix.

use std::net::SocketAddr;
use std::path::PathBuf;

use super::maildir::Maildir;
use super::process::{Process, output};
use super::{await_listening, free_address, scratch, unpacked};

/// A running Exim, stopped on drop.
#[derive(Debug)]
pub struct Exim {
    address: SocketAddr,
    process: Process,
    /// Its command line.
    words: Vec<String>,
    folder: tempfile::TempDir,
}

impl Exim {
    /// Accept mail for `user` of `domain`, on few connections with few messages each.
    pub fn start(domain: &str) -> Self {
        let checks = format!(
            "smtp_accept_max = 3\n\
             smtp_accept_max_per_connection = 4\n\
             smtp_accept_queue_per_connection = 0\n\
             acl_smtp_rcpt = rcpt\n\
             acl_smtp_data = data\n\
             begin acl\n\
             rcpt:\n  require domains = {domain}\n  accept local_parts = user\n\
             data:\n  require verify = header_syntax\n  accept\n"
        );
        Self::with(domain, "*", &checks)
    }

    /// Deliver mail for the list `users`, which more options of the router may follow. `checks` has
    /// more main options, and then the ACLs.
    pub fn with(domain: &str, users: &str, checks: &str) -> Self {
        let (folder, address) = (scratch(), free_address());
        let path = folder.path().display().to_string();
        output("chown", &["Debian-exim", &path]);
        // It runs itself again as another user, who cannot access the original.
        let program = folder.path().join("exim4");
        std::fs::copy(unpacked("exim4-daemon-light").join("usr/sbin/exim4"), &program).unwrap();
        let program = program.display().to_string();
        let config = format!(
            "exim_path = {program}\n\
             spool_directory = {path}/spool\n\
             log_file_path = {path}/%slog\n\
             primary_hostname = mail.{domain}\n\
             daemon_smtp_ports = {port}\n\
             local_interfaces = {ip}\n\
             keep_environment =\n\
             host_lookup =\n\
             {checks}\n\
             begin routers\n\
             local:\n  driver = accept\n  local_parts = {users}\n  transport = box\n\
             begin transports\n\
             box:\n  driver = appendfile\n  directory = {path}/box\n  maildir_format\n  \
               create_directory\n  user = Debian-exim\n  return_path_add\n",
            port = address.port(),
            ip = address.ip(),
        );
        let file = folder.path().join("exim.conf");
        std::fs::write(&file, config).unwrap();
        let words = [&program, "-C", &file.display().to_string(), "-bdf", "-q1m"];
        let words: Vec<String> = words.iter().map(|&word| word.to_owned()).collect();
        let process = Process::start(&words, &folder.path().join("out"));
        await_listening(address);
        Self { address, process, words, folder }
    }

    /// Stop listening. Its sessions and deliveries end on their own.
    pub fn stop(&mut self) {
        self.process.signal("TERM");
        self.process.wait();
    }

    /// Start it again after [`Exim::stop`].
    pub fn begin(&mut self) {
        self.process = Process::start(&self.words, &self.folder.path().join("out"));
        await_listening(self.address);
    }

    /// Its SMTP address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The path of its main log.
    pub fn log_file(&self) -> PathBuf {
        self.folder.path().join("mainlog")
    }

    /// The mailbox with all delivered messages.
    pub fn mailbox(&self) -> Maildir {
        Maildir::at(&self.folder.path().join("box"))
    }
}
