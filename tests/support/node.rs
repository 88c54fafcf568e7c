//! A real `mxfleet run` with its configuration, which tests can kill and restart.

use std::fmt::Write as _;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Output};
use std::time::{Duration, Instant};

use mxfleet_base::telemetry::metrics::NAMES;
use mxfleet_base::testing::UNRELATED_ROOT;
use serde_json::{Value, json};

use super::dns::empty_name_server;
use super::process::{Process, attempt, attempt_with};
use super::smtp::Smtp;
use super::{SOON, eventually, free_address, scratch};

/// The program under test.
pub const PROGRAM: &str = env!("CARGO_BIN_EXE_mxfleet");

/// The path of the admin API.
pub const CALL: &str = "/api/v1/admin/call";

/// The configuration of a node, as far as it differs from the defaults.
#[derive(Debug, Default, Clone)]
pub struct Setup {
    /// The name of the node; `mx1` by default.
    pub name: Option<String>,
    /// The address for other nodes. Without it the node is a fleet of one.
    pub cluster: Option<SocketAddr>,
    /// An address on which it uses the standard ports. By default it uses free loopback ports.
    pub ip: Option<Ipv4Addr>,
    /// Entries of `[limits]`.
    pub limits: Vec<(&'static str, String)>,
    /// Certificate and key files.
    pub certificates: Vec<(PathBuf, PathBuf)>,
    /// The name server. The default one knows no name.
    pub dns: Option<SocketAddr>,
    /// The TSIG key for DNS updates, as written by `tsig-keygen`.
    pub tsig_key: Option<String>,
    /// The program that publishes DNS records, and its arguments.
    pub dns_command: Vec<String>,
    /// The root certificate of the ACME server.
    pub acme_ca: Option<PathBuf>,
    /// The port of servers found through MX records.
    pub mx_port: Option<u16>,
    /// Root certificates for customers' servers. The default ones verify none.
    pub ca_file: Option<PathBuf>,
    /// The data folder, for example on a small disk.
    pub data_dir: Option<PathBuf>,
    /// The listening addresses; a free one by default.
    pub listen: Vec<SocketAddr>,
    /// Whether limits per client network apply to loopback clients.
    pub count_loopback: bool,
    /// The networks of load balancers.
    pub proxies: Vec<&'static str>,
    /// Whether routes to this machine are rejected, as in production.
    pub production_routes: bool,
    /// Whether domains must be verified, as in production. Most tests have no DNS for theirs.
    pub verify_domains: bool,
    /// Whether delivery is paused.
    pub is_paused: bool,
    /// A prefix of the command, such as `strace -D ...`.
    pub wrapper: Vec<String>,
}

/// A node with its files and process.
#[derive(Debug)]
pub struct Node {
    process: Option<Process>,
    /// The prefix of the command at the next start.
    pub wrapper: Vec<String>,
    name: String,
    smtp: SocketAddr,
    http: SocketAddr,
    console: SocketAddr,
    metrics: SocketAddr,
    cluster: Option<SocketAddr>,
    folder: tempfile::TempDir,
}

impl Node {
    /// Start a node with the defaults and wait until it is ready.
    pub fn start() -> Self {
        Self::with(&Setup::default())
    }

    /// Start a node and wait until it is ready.
    pub fn with(setup: &Setup) -> Self {
        let mut node = Self::stopped(setup);
        node.begin();
        node.await_ready();
        node
    }

    /// Configure a node without starting it.
    pub fn stopped(setup: &Setup) -> Self {
        let place = |port| match setup.ip {
            Some(ip) => SocketAddr::from((ip, port)),
            None => free_address(),
        };
        let listen = if setup.listen.is_empty() { vec![place(25)] } else { setup.listen.clone() };
        let node = Self {
            process: None,
            wrapper: setup.wrapper.clone(),
            name: setup.name.clone().unwrap_or_else(|| "mx1".into()),
            smtp: listen[0],
            http: place(8080),
            console: place(8126),
            metrics: place(9090),
            cluster: setup.cluster,
            folder: scratch(),
        };
        std::fs::write(node.config(), node.configuration(setup, &listen)).unwrap();
        node
    }

    fn configuration(&self, setup: &Setup, listen: &[SocketAddr]) -> String {
        let folder = self.folder.path();
        let data = setup.data_dir.clone().unwrap_or_else(|| folder.join("data"));
        let listen: Vec<String> = listen.iter().map(|address| format!("\"{address}\"")).collect();
        let exempt = if setup.count_loopback { "" } else { "\"127.0.0.0/8\"" };
        let mut text = format!(
            "[node]\nname = \"{name}\"\nhostname = \"{name}.relay.example\"\n\
             data_dir = \"{data}\"\n\
             [smtp]\nlisten = [{listen}]\nexempt_networks = [{exempt}]\nproxies = {proxies:?}\n\
             [admin]\nsocket = \"{socket}\"\n\
             [http]\nlisten = \"{http}\"\n\
             [console]\nlisten = \"{console}\"\n\
             [metrics]\nlisten = \"{metrics}\"\n\
             [log]\nformat = \"text\"\ndeliveries = \"{deliveries}\"\n\
             [delivery]\nallow_loopback_routes = {loopback}\nverify_domains = {verify}\n",
            name = self.name,
            loopback = !setup.production_routes,
            verify = setup.verify_domains,
            proxies = setup.proxies,
            data = data.display(),
            listen = listen.join(", "),
            socket = self.socket().display(),
            http = self.http,
            console = self.console,
            metrics = self.metrics,
            deliveries = self.delivery_log().display(),
        );
        if setup.is_paused {
            text.push_str("paused = true\n");
        }
        if let Some(port) = setup.mx_port {
            writeln!(text, "mx_port = {port}").unwrap();
        }
        let ca_file = setup.ca_file.as_deref().unwrap_or(Path::new(UNRELATED_ROOT));
        writeln!(text, "ca_file = \"{}\"", ca_file.display()).unwrap();
        for (cert, key) in &setup.certificates {
            let (cert, key) = (cert.display(), key.display());
            write!(text, "[[smtp.certificates]]\ncert = \"{cert}\"\nkey = \"{key}\"\n").unwrap();
        }
        if let Some(address) = setup.cluster {
            write!(text, "[cluster]\nlisten = \"{address}\"\n").unwrap();
        }
        text.push_str(&self.dns_configuration(setup));
        if !setup.limits.is_empty() {
            text.push_str("[limits]\n");
        }
        for (name, value) in &setup.limits {
            writeln!(text, "{name} = {value}").unwrap();
        }
        text
    }

    fn dns_configuration(&self, setup: &Setup) -> String {
        let server = setup.dns.unwrap_or_else(empty_name_server);
        let mut text = format!("[dns]\nservers = [\"{server}\"]\n");
        if let Some(key) = &setup.tsig_key {
            std::fs::write(self.tsig_key(), key).unwrap();
            writeln!(text, "tsig_key_file = \"{}\"", self.tsig_key().display()).unwrap();
        }
        if !setup.dns_command.is_empty() {
            writeln!(text, "command = {:?}", setup.dns_command).unwrap();
        }
        if let Some(file) = &setup.acme_ca {
            writeln!(text, "acme_ca_file = \"{}\"", file.display()).unwrap();
        }
        text
    }

    /// The file with the TSIG key.
    pub fn tsig_key(&self) -> PathBuf {
        self.folder.path().join("tsig.key")
    }

    /// Start the process without waiting until it is ready.
    pub fn begin(&mut self) {
        self.process = None; // one that still runs has the ports
        let mut words = self.wrapper.clone();
        let config = self.config().display().to_string();
        words.extend([PROGRAM.into(), "run".into(), "--config".into(), config]);
        self.process = Some(Process::start(&words, &self.log()));
    }

    /// Wait until the node is ready.
    pub fn await_ready(&mut self) {
        eventually("a node that is ready", SOON, || {
            assert!(self.process().is_running(), "the node ended:\n{}", self.process().output());
            self.is_ready()
        });
    }

    /// Start the node of a restored fleet, and put that into service.
    pub fn activate(&mut self) {
        if self.process.is_none() {
            self.begin();
        }
        eventually("the activation", SOON, || {
            self.try_admin(&["cluster", "activate"]).status.success()
        });
        self.await_ready();
    }

    /// Whether the node accepts mail.
    pub fn is_ready(&self) -> bool {
        http_get(self.http, "/readyz").is_some_and(|(status, _)| status == 200)
    }

    /// Kill the process with SIGKILL.
    pub fn kill(&mut self) {
        self.process().kill();
    }

    /// Stop the process with SIGTERM and return its exit status.
    pub fn terminate(&mut self) -> ExitStatus {
        self.process().signal("TERM");
        self.process().wait()
    }

    /// Start the node again and wait until it is ready.
    pub fn restart(&mut self) {
        self.begin();
        self.await_ready();
    }

    /// The running process.
    pub fn process(&mut self) -> &mut Process {
        self.process.as_mut().unwrap()
    }

    /// The name of the node.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The address for other nodes.
    pub fn cluster(&self) -> SocketAddr {
        self.cluster.unwrap()
    }

    pub fn is_running(&mut self) -> bool {
        self.process.as_mut().is_some_and(Process::is_running)
    }

    /// Run a command on the files of the stopped node, with `input` on its standard input.
    pub fn offline(&self, arguments: &[&str], input: &str) -> Output {
        let config = self.config().display().to_string();
        // Use the same network namespace and clock as the node.
        let mut words = self.wrapper.clone();
        words.push(PROGRAM.into());
        words.extend(arguments.iter().map(|&word| word.to_owned()));
        words.extend(["--config".to_owned(), config]);
        attempt_with(&words, input)
    }

    /// The SMTP address.
    pub fn smtp(&self) -> SocketAddr {
        self.smtp
    }

    /// The address of the web console.
    pub fn console(&self) -> SocketAddr {
        self.console
    }

    /// The address of the public pages and health checks.
    pub fn http(&self) -> SocketAddr {
        self.http
    }

    /// The address of the metrics.
    pub fn metrics(&self) -> SocketAddr {
        self.metrics
    }

    /// Connect a client and send EHLO.
    pub fn client(&self) -> Smtp {
        Smtp::greeted(self.smtp)
    }

    /// The folder with all files of the node.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// The configuration file.
    pub fn config(&self) -> PathBuf {
        self.folder.path().join("mxfleet.toml")
    }

    /// The delivery log.
    pub fn delivery_log(&self) -> PathBuf {
        self.folder.path().join("deliveries.log")
    }

    /// The log of the process.
    pub fn log(&self) -> PathBuf {
        self.folder.path().join("node.log")
    }

    /// The admin socket.
    pub fn socket(&self) -> PathBuf {
        self.folder.path().join("admin.sock")
    }

    /// Add a customer with this domain and route.
    pub fn serve(&self, domain: &str, route: &str) {
        let customer = domain.split('.').next().unwrap();
        self.admin(&["customer", "add", customer, "--contact", &format!("ops@{domain}")]);
        self.admin(&["domain", "add", domain, "--customer", customer, "--route", route]);
    }

    /// Run a command that must succeed, and return its standard output.
    pub fn admin(&self, arguments: &[&str]) -> String {
        let done = self.try_admin(arguments);
        assert!(
            done.status.success(),
            "mxfleet {arguments:?}: {}: {}",
            done.status,
            String::from_utf8_lossy(&done.stderr)
        );
        String::from_utf8(done.stdout).unwrap()
    }

    /// Run a command that may fail.
    pub fn try_admin(&self, arguments: &[&str]) -> Output {
        let socket = self.socket();
        let mut words = vec!["--admin", socket.to_str().unwrap()];
        words.extend(arguments);
        attempt(PROGRAM, &words)
    }

    /// Run a command and parse its JSON output.
    pub fn json(&self, arguments: &[&str]) -> Value {
        let mut words = vec!["--output", "json"];
        words.extend(arguments);
        serde_json::from_str(&self.admin(&words)).unwrap()
    }

    /// Send a call of the admin API without starting a program, for tests that ask again and again.
    pub fn call(&self, call: &Value) -> Value {
        let (head, body) = self.post("Content-Type: application/json\r\n", call.to_string());
        assert!(head.contains(" 200 "), "{head}: {body}");
        serde_json::from_str(&body).unwrap()
    }

    /// Post a body with these headers to the admin API. Returns the head and body of the response.
    pub fn post(&self, headers: &str, body: impl AsRef<[u8]>) -> (String, String) {
        let mut stream = UnixStream::connect(self.socket()).unwrap();
        stream.set_read_timeout(Some(SOON)).unwrap();
        let length = body.as_ref().len();
        let head = format!(
            "POST {CALL} HTTP/1.1\r\nHost: node\r\n{headers}Content-Length: {length}\r\n\
             Connection: close\r\n\r\n"
        );
        stream.write_all(head.as_bytes()).unwrap();
        // A server that rejects the length does not read the body.
        let _ = stream.write_all(body.as_ref());
        let mut answer = Vec::new();
        let _ = stream.read_to_end(&mut answer);
        let answer = String::from_utf8(answer).unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").expect("a whole answer");
        (head.to_owned(), body.to_owned())
    }

    /// Wait for the first line of the delivery log with this text. The log is written
    /// asynchronously.
    pub fn await_log(&self, words: &str) -> String {
        let mut found = None;
        eventually(&format!("{words} in the delivery log"), SOON, || {
            let log = std::fs::read_to_string(self.delivery_log()).unwrap_or_default();
            found = log.lines().find(|line| line.contains(words)).map(str::to_owned);
            found.is_some()
        });
        found.unwrap()
    }

    /// Whether senders were notified of mail that `options` select, the oldest first, as `kind
    /// reason`. Without a reason they were.
    pub fn notifications(&self, options: &[&str]) -> Vec<String> {
        let words = [&["--output", "json", "trace", "--limit", "1000"], options].concat();
        let found: Value = serde_json::from_slice(&self.try_admin(&words).stdout).unwrap();
        let rows = found["rows"].as_array().unwrap().iter().rev();
        let notifications = rows.flat_map(|row| row["notifications"].as_array().unwrap());
        let words = |one: &Value| {
            format!(
                "{} {}",
                one["kind"].as_str().unwrap(),
                one["suppressed"].as_str().unwrap_or("-")
            )
        };
        notifications.map(words).collect()
    }

    /// The number of messages in the queue.
    pub fn queued(&self) -> u64 {
        let summary = self.call(&json!({ "call": "queue_summary" }));
        summary["messages"].as_u64().unwrap()
    }

    /// Make all its messages due.
    pub fn retry_all(&self) {
        self.admin(&["queue", "retry", "--all", "--host", &self.name]);
    }

    /// Deliver everything in the queue.
    pub fn deliver_all(&self, patience: Duration) {
        let mut retried: Option<Instant> = None;
        eventually("an empty queue", patience, || {
            // A message that was being attempted during the last retry may have been deferred.
            if retried.is_none_or(|at| at.elapsed() > Duration::from_secs(2)) {
                self.retry_all();
                retried = Some(Instant::now());
            }
            self.queued() == 0
        });
    }

    /// Wait until the queue is empty.
    pub fn await_empty_queue(&self, patience: Duration) {
        eventually("an empty queue", patience, || self.queued() == 0);
    }

    /// The value of a series, given with its labels in the text format. A series of a
    /// known metric is 0 until it appears.
    pub fn metric(&self, series: &str) -> f64 {
        let (_, text) = http_get(self.metrics, "/metrics").unwrap();
        let value = text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
        assert!(value.is_some() || can_appear(series, &text), "there is no metric {series}");
        value.map_or(0.0, |value| value.parse().unwrap())
    }
}

/// Whether a series belongs to a declared metric, and has the same labels as its other series.
fn can_appear(series: &str, scraped: &str) -> bool {
    let Some((name, _)) = series.split_once('{') else { return false };
    let labels = |line: &str| -> String {
        line.split('"').step_by(2).filter(|part| part.ends_with('=')).collect()
    };
    let other = scraped.lines().find(|line| line.split(['{', ' ']).next() == Some(name));
    let mut families =
        ["", "_bucket", "_sum", "_count"].iter().filter_map(|end| name.strip_suffix(end));
    families.any(|family| NAMES.contains(&family))
        && other.is_none_or(|line| labels(line) == labels(series))
}

/// Send a GET request. Returns status and body, or nothing if there is no response.
pub fn http_get(server: SocketAddr, path: &str) -> Option<(u16, String)> {
    http(server, &format!("GET {path}"), "")
}

/// Send a form. Returns status and body, or nothing if there is no response.
pub fn http_post(server: SocketAddr, path: &str, form: &str) -> Option<(u16, String)> {
    http(server, &format!("POST {path}"), form)
}

fn http(server: SocketAddr, request: &str, body: &str) -> Option<(u16, String)> {
    let mut stream = TcpStream::connect(server).ok()?;
    stream.set_read_timeout(Some(SOON)).ok()?;
    write!(
        stream,
        "{request} HTTP/1.1\r\nHost: {server}\r\nConnection: close\r\n\
         Content-Type: application/x-www-form-urlencoded\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )
    .ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    let (head, body) = answer.split_once("\r\n\r\n")?;
    Some((head.split(' ').nth(1)?.parse().ok()?, body.to_owned()))
}
