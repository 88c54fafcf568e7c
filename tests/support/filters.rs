//! Real filters: SPF, postgrey and Rspamd for a customer's Postfix, Rspamd and milters for a node.

use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::process::{Process, output};
use super::{SOON, await_listening, eventually, free_address};

/// Every spam filter recognizes this text.
pub const GTUBE: &str = "XJS*C4JDBQADN1.NSBN3*2IDNEN*GTUBE-STANDARD-ANTI-UBE-TEST-EMAIL*C.34X";

/// Rspamd of these tests gives this text a high score. Unlike GTUBE, it ends no check early.
pub const SPAM: &str = "a-wonderful-offer";

/// Running filters, stopped on drop.
#[derive(Debug)]
pub struct Filters {
    _processes: [Process; 2],
    greylisting: SocketAddr,
    milter: SocketAddr,
}

impl Filters {
    /// Start them with files in `folder`.
    pub fn start(folder: &Path) -> Self {
        let (greylisting, milter) = (free_address(), free_address());
        let _processes = [postgrey(folder, greylisting), rspamd(folder, milter, true, &[])];
        await_listening(greylisting);
        // Rspamd reads its rules first, which takes minutes on a busy machine.
        let is_ready = || TcpStream::connect(milter).is_ok();
        eventually("a start of Rspamd", Duration::from_secs(300), is_ready);
        Self { _processes, greylisting, milter }
    }

    /// The settings of Postfix that use them.
    pub fn settings(&self) -> String {
        let Self { greylisting, milter, .. } = self;
        format!(
            "smtpd_recipient_restrictions = reject_unauth_destination, reject_non_fqdn_sender,\n  \
               check_policy_service unix:private/policyd-spf,\n  \
               check_policy_service inet:{greylisting}\n\
             smtpd_milters = inet:{milter}\n\
             milter_default_action = tempfail\n"
        )
    }
}

/// Rspamd with its HTTP interface, stopped on drop.
#[derive(Debug)]
pub struct Rspamd {
    process: Process,
    pub address: SocketAddr,
}

impl Rspamd {
    /// Start it with files in `folder`.
    pub fn start(folder: &Path) -> Self {
        Self::with(folder, &[])
    }

    /// The same with more files in `local.d`, each with its name and text.
    pub fn with(folder: &Path, files: &[(&str, &str)]) -> Self {
        let address = free_address();
        let process = rspamd(folder, address, false, files);
        let is_ready = || TcpStream::connect(address).is_ok();
        eventually("a start of Rspamd", Duration::from_secs(300), is_ready);
        Self { process, address }
    }

    /// The value of the setting `filter.rspamd`.
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Stop it.
    pub fn stop(&mut self) {
        self.process.kill();
        // Its worker processes end a moment later.
        let is_gone = || TcpStream::connect(self.address).is_err();
        eventually("the end of Rspamd", SOON, is_gone);
    }
}

/// ClamAV with its milter, stopped on drop. It knows only the EICAR test file.
#[derive(Debug)]
pub struct ClamAv {
    processes: [Process; 2],
    /// The value of the setting `filter.milters`.
    pub milter: SocketAddr,
    /// The socket of the scanner itself.
    pub socket: PathBuf,
}

impl ClamAv {
    /// Start it with files in `folder`.
    pub fn start(folder: &Path) -> Self {
        let (own, milter) = (folder.join("clamav"), free_address());
        std::fs::create_dir(&own).unwrap();
        let signature = "44d88612fea8a8f36de82e1278abb02f:68:Eicar-Test\n";
        std::fs::write(own.join("test.hdb"), signature).unwrap();
        let path = own.display();
        let clamd = format!(
            "LocalSocket {path}/clamd.sock\nDatabaseDirectory {path}\nForeground true\n\
             User root\nTemporaryDirectory {path}\n"
        );
        std::fs::write(own.join("clamd.conf"), clamd).unwrap();
        let port = milter.port();
        let settings = format!(
            "MilterSocket inet:{port}@127.0.0.1\nClamdSocket unix:{path}/clamd.sock\n\
             Foreground true\nUser root\nOnInfected Reject\nRejectMsg infected with %v\n\
             AddHeader No\nTemporaryDirectory {path}\n"
        );
        std::fs::write(own.join("milter.conf"), settings).unwrap();
        let config = |name: &str| format!("--config-file={path}/{name}.conf");
        let scanner = start(&["/usr/sbin/clamd", &config("clamd")], &own.join("clamd.log"));
        eventually("a start of ClamAV", Duration::from_secs(60), || {
            std::os::unix::net::UnixStream::connect(own.join("clamd.sock")).is_ok()
        });
        let words = ["/usr/sbin/clamav-milter", &config("milter")];
        let filter = start(&words, &own.join("milter.log"));
        await_listening(milter);
        Self { processes: [scanner, filter], milter, socket: own.join("clamd.sock") }
    }

    /// Stop the scanner, but not the milter.
    pub fn stop_scanner(&mut self) {
        self.processes[0].kill();
    }
}

/// A program on libmilter, stopped on drop.
#[derive(Debug)]
pub struct Milter {
    process: Process,
    words: Vec<String>,
    log: PathBuf,
    pub address: SocketAddr,
}

impl Milter {
    /// `milter.py` in this role.
    pub fn scripted(folder: &Path, role: &str) -> Self {
        let (address, script) = (free_address(), folder.join(format!("{role}.py")));
        std::fs::write(&script, include_str!("milter.py")).unwrap();
        let (script, port) = (script.display().to_string(), address.port().to_string());
        Self::run(&["/usr/bin/python3", &script, &port, role], folder.join(role), address)
    }

    /// OpenDKIM, which knows a key `s` of `domain`. It rejects bad signatures, and removes results
    /// in the name of `forged.test`.
    pub fn opendkim(folder: &Path, domain: &str) -> Self {
        let (address, path) = (free_address(), folder.display());
        let new_key = "openssl genrsa 1024 | openssl rsa -pubout -outform der | base64 -w0";
        let record = format!("s._domainkey.{domain} p={}\n", output("sh", &["-c", new_key]));
        std::fs::write(folder.join("keys"), record).unwrap();
        let settings = format!(
            "Mode v\nSocket inet:{}@127.0.0.1\nOn-BadSignature reject\nAuthservID forged.test\n\
             TestPublicKeys {path}/keys\n",
            address.port()
        );
        std::fs::write(folder.join("opendkim.conf"), settings).unwrap();
        let words = ["/usr/sbin/opendkim", "-f", "-x", &format!("{path}/opendkim.conf")];
        Self::run(&words, folder.join("opendkim.log"), address)
    }

    fn run(words: &[&str], log: PathBuf, address: SocketAddr) -> Self {
        let process = start(words, &log);
        await_listening(address);
        Self { process, words: words.iter().map(|&word| word.to_owned()).collect(), log, address }
    }

    /// Kill it, and start it again.
    pub fn restart(&mut self) {
        self.process.kill();
        self.process = Process::start(&self.words, &self.log);
        await_listening(self.address);
    }

    /// The connections that its clients keep open.
    pub fn connections(&self) -> usize {
        let address = self.address.to_string();
        output("ss", &["-Htn", "state", "established", "dst", &address]).lines().count()
    }
}

/// The service of Postfix that checks SPF. This relay is exempt, as customers are advised.
pub fn spf_service(folder: &Path) -> String {
    let file = folder.join("policyd-spf.conf");
    let settings = "debugLevel = 1\nTestOnly = 1\nHELO_reject = Fail\nMail_From_reject = Fail\n\
        skip_addresses = 192.0.2.1\nWhitelist = 127.0.0.1\n";
    std::fs::write(&file, settings).unwrap();
    let program = format!("/usr/bin/policyd-spf {}", file.display());
    format!("policyd-spf unix - n n - 0 spawn user=nobody argv={program}\n")
}

fn start(words: &[&str], log: &Path) -> Process {
    let words: Vec<String> = words.iter().map(|&word| word.to_owned()).collect();
    Process::start(&words, log)
}

/// Mail of an unknown sender is deferred for two seconds.
fn postgrey(folder: &Path, address: SocketAddr) -> Process {
    let data = folder.join("postgrey");
    std::fs::create_dir(&data).unwrap();
    let data = data.display().to_string();
    output("chown", &["postgrey", &data]);
    let (listen, data) = (format!("--inet={address}"), format!("--dbdir={data}"));
    start(&["postgrey", &listen, &data, "--delay=2"], &folder.join("postgrey.log"))
}

/// The default rules of Debian's package, without DNS.
fn rspamd(folder: &Path, address: SocketAddr, is_milter: bool, files: &[(&str, &str)]) -> Process {
    let own = folder.join("rspamd");
    std::fs::create_dir_all(own.join("local.d")).unwrap();
    let proxy = format!(
        "bind_socket = \"{address}\";\nmilter = {is_milter};\n\
         upstream \"local\" {{ default = yes; self_scan = yes; }}\n"
    );
    // Rspamd needs 25 seconds of CPU time at each start for the full list of domain suffixes.
    std::fs::write(own.join("suffixes"), "test\nexample\ncom\n").unwrap();
    let options = format!(
        "disable_hyperscan = true;\nurl_tld = \"{}/suffixes\";\n\
         dns {{ nameserver = [\"127.0.0.1:1\"]; timeout = 0.1s; retransmits = 1; }}\n",
        own.display()
    );
    let usual = [
        ("worker-proxy.inc", &*proxy),
        ("worker-normal.inc", "enabled = false;\n"),
        ("worker-controller.inc", "enabled = false;\n"),
        ("options.inc", &*options),
        ("regexp.conf", &format!("OFFER {{ re = '/{SPAM}/P'; score = 20; }}\n")),
    ];
    for (name, text) in usual.iter().chain(files) {
        std::fs::write(own.join("local.d").join(name), text).unwrap();
    }
    let own = own.display().to_string();
    output("chown", &["-R", "_rspamd", &own]);
    let folders = ["LOCAL_CONFDIR", "DBDIR", "RUNDIR", "LOGDIR"];
    let folders = folders.map(|name| format!("--var={name}={own}"));
    // When it is killed, its worker processes must end, too.
    let mut words = vec!["unshare", "--pid", "--fork", "--kill-child"];
    words.extend(["rspamd", "-f", "-u", "_rspamd", "-g", "_rspamd"]);
    words.extend(["-c", "/etc/rspamd/rspamd.conf"]);
    words.extend(folders.iter().map(String::as_str));
    start(&words, &folder.join("rspamd.log"))
}
