//! Checks the configuration file and reports all problems at once.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use ipnet::IpNet;

use super::read::{Problem, Section, TomlReader};
use super::{
    Certificate, Cluster, Config, Console, ConsoleAccess, Delivery, InetProtocols, Limits, Log,
    LogFormat, Node, SmarthostLogin, Smtp,
};
use crate::smtp::address::domain_to_ascii;

const SECTIONS: &[&str] = &[
    "node",
    "smtp",
    "admin",
    "cluster",
    "http",
    "console",
    "metrics",
    "dns",
    "delivery",
    "smarthost",
    "notifications",
    "pages",
    "log",
    "limits",
];

const NODE_NAME_BYTES_MAX: usize = 63;

/// The default of `console.identity_secret_file`.
const IDENTITY_SECRET_FILE: &str = "/etc/mxfleet/sign-on.secret";

/// Parses and validates the text of a configuration file.
///
/// # Errors
///
/// Returns every unknown, missing or invalid option, ordered by line. A text that is not valid TOML
/// yields only the syntax error.
pub fn check(text: &str) -> Result<Config, Vec<Problem>> {
    let source = TomlReader::parse(text).map_err(|problem| vec![problem])?;
    let config = read(&source);
    let problems = source.into_problems();
    match config {
        Some(config) if problems.is_empty() => Ok(config),
        _ => Err(problems),
    }
}

fn read(source: &TomlReader<'_>) -> Option<Config> {
    let root = source.root();
    root.allow_only(SECTIONS);
    let limits = Limits::read(&root.section("limits"));
    let smtp = read_smtp(&root.section("smtp"));
    let (http, http_proxies) = read_http(&root.section("http"));
    let console = read_console(&root.section("console"));
    let metrics = root.section("metrics");
    metrics.allow_only(&["listen"]);
    let cluster = read_cluster(&root.section("cluster"));
    let dns = root.section("dns");
    dns.allow_only(&["servers", "tsig_key_file", "command", "acme_ca_file"]);
    let dns_servers = dns.texts("servers", name_server).unwrap_or_default();
    let delivery = read_delivery(&root.section("delivery"));
    let smarthost = read_smarthost(&root.section("smarthost"));
    let template_dir = read_only_key(&root.section("notifications"), "template_dir", path);
    let logo = read_only_key(&root.section("pages"), "logo_file", logo_file);
    let log = read_log(&root.section("log"));
    let node = read_node(&root.section("node"));
    let admin = root.section("admin");
    admin.allow_only(&["socket"]);
    let admin_socket = admin.text("socket", path);
    let metrics_listen = metrics.text("listen", socket_address);
    if let Some(smtp) = &smtp {
        let smtp = smtp.listen.iter().map(|address| ("smtp.listen", *address));
        let console = console.as_ref().map(|console| console.listen);
        let others = [
            ("http.listen", http),
            ("console.listen", console),
            ("metrics.listen", metrics_listen),
        ];
        let others = others.into_iter().filter_map(|(key, address)| Some((key, address?)));
        check_listeners(source, &smtp.chain(others).collect::<Vec<_>>());
    }
    let (node, smtp) = (node?, smtp?);
    let admin_socket = admin_socket.unwrap_or_else(|| node.data_dir.join("admin.sock"));
    Some(Config {
        node,
        smtp,
        admin_socket,
        cluster,
        http,
        http_proxies,
        console,
        metrics: metrics_listen,
        dns_servers,
        tsig_key_file: dns.text("tsig_key_file", path),
        dns_command: dns_command(&dns),
        acme_ca_file: dns.text("acme_ca_file", path),
        delivery,
        smarthost,
        template_dir,
        logo,
        log,
        limits,
    })
}

/// Reports listeners whose addresses overlap on the same port.
fn check_listeners(source: &TomlReader<'_>, listeners: &[(&str, SocketAddr)]) {
    let overlap = |one: SocketAddr, other: SocketAddr| {
        let is_any = one.ip().is_unspecified() || other.ip().is_unspecified();
        one.port() != 0
            && one.port() == other.port()
            && one.is_ipv4() == other.is_ipv4()
            && (is_any || one.ip() == other.ip())
    };
    for (at, (key, address)) in listeners.iter().enumerate() {
        for (before, taken) in &listeners[..at] {
            if overlap(*address, *taken) {
                let text = format!("{key} {address} is already used by {before} {taken}");
                source.add_problem(0, text);
            }
        }
    }
}

fn read_node(section: &Section<'_>) -> Option<Node> {
    section.allow_only(&["name", "hostname", "data_dir"]);
    let name = section.required("name", node_name);
    let hostname = section.required("hostname", host_name);
    let data_dir = section.required("data_dir", path);
    Some(Node { name: name?, hostname: hostname?, data_dir: data_dir? })
}

fn read_smtp(section: &Section<'_>) -> Option<Smtp> {
    section.allow_only(&["listen", "exempt_networks", "proxies", "certificates"]);
    let mut listen = section.texts("listen", socket_address);
    if listen.as_ref().is_some_and(Vec::is_empty) {
        section.add_problem("listen", "needs at least one address");
    }
    if !section.has("listen") {
        // By default SMTP listens only on loopback, so that nothing becomes public unless it is
        // configured.
        listen = Some(vec![SocketAddr::from((Ipv4Addr::LOCALHOST, 25))]);
    }
    let exempt_networks = section.texts("exempt_networks", network).unwrap_or_default();
    let proxies = section.texts("proxies", network).unwrap_or_default();
    let mut certificates = Vec::new();
    for section in section.sections("certificates") {
        section.allow_only(&["cert", "key"]);
        let (cert, key) = (section.required("cert", path), section.required("key", path));
        if let (Some(cert), Some(key)) = (cert, key) {
            certificates.push(Certificate { cert, key });
        }
    }
    Some(Smtp { listen: listen?, exempt_networks, proxies, certificates })
}

fn read_cluster(section: &Section<'_>) -> Cluster {
    section.allow_only(&["listen", "advertise", "segmentation_offload", "skip_failed_commands"]);
    let listen = section.text("listen", socket_address);
    let advertise = section.text("advertise", node_address);
    if section.has("advertise") && !section.has("listen") {
        section.add_problem("advertise", "needs cluster.listen");
    }
    let unreachable = |address: SocketAddr| address.ip().is_unspecified() || address.port() == 0;
    if !section.has("advertise") && listen.is_some_and(unreachable) {
        section.add_problem("listen", "is no address that others can reach; add cluster.advertise");
    }
    let segmentation_offload = section.flag("segmentation_offload").unwrap_or(true);
    let skip_failed_commands = section.flag("skip_failed_commands").unwrap_or(false);
    Cluster { listen, advertise, segmentation_offload, skip_failed_commands }
}

fn read_http(section: &Section<'_>) -> (Option<SocketAddr>, Vec<IpNet>) {
    section.allow_only(&["listen", "proxies"]);
    let proxies = section.texts("proxies", network).unwrap_or_default();
    (section.text("listen", socket_address), proxies)
}

fn read_console(section: &Section<'_>) -> Option<Console> {
    section.allow_only(&["listen", "https", "proxies", "identity_header", "identity_secret_file"]);
    let listen = section.text("listen", socket_address);
    for option in ["https", "proxies", "identity_header"] {
        if section.has(option) && !section.has("listen") {
            section.add_problem(option, "needs console.listen");
        }
    }
    let https = section.flag("https");
    let proxies = section.texts("proxies", network).unwrap_or_default();
    let identity_header = section.text("identity_header", header_name);
    if identity_header.is_some() && proxies.is_empty() {
        section.add_problem(
            "identity_header",
            "needs console.proxies, the addresses that may send it",
        );
    }
    if identity_header.is_some() && proxies.iter().any(|network| network.prefix_len() == 0) {
        section.add_problem("proxies", "would let everybody log in under any name");
    }
    let secret_file = section.text("identity_secret_file", path);
    if secret_file.is_some() && !section.has("identity_header") {
        section.add_problem("identity_secret_file", "needs console.identity_header");
    }
    let identity_secret_file = secret_file.unwrap_or_else(|| IDENTITY_SECRET_FILE.into());
    let listen = listen?;
    // HTTPS is the default except on loopback, because tokens must not cross a network in plain
    // text.
    let https = https.unwrap_or(!listen.ip().is_loopback());
    Some(Console {
        listen,
        access: ConsoleAccess { https, proxies, identity_header, identity_secret_file },
    })
}

fn header_name(text: &str) -> Result<String, String> {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    if text.is_empty() || !text.bytes().all(is_valid) {
        return Err("is not the name of a header, such as X-Forwarded-Email".to_owned());
    }
    Ok(text.to_ascii_lowercase())
}

fn dns_command(section: &Section<'_>) -> Vec<String> {
    let Some(words) = section.texts("command", |word| Ok(word.to_owned())) else {
        return Vec::new();
    };
    let is_program =
        |name: &String| name.starts_with('/') || !name.is_empty() && !name.contains('/');
    if !words.first().is_some_and(is_program) {
        section
            .add_problem("command", "must begin with the absolute path or the name of a program");
    }
    words
}

fn network(text: &str) -> Result<IpNet, String> {
    let address = text.parse::<std::net::IpAddr>().map(IpNet::from);
    address
        .or_else(|_| text.parse())
        .map_err(|_| "is not a network such as 192.0.2.0/24".to_owned())
}

fn read_delivery(section: &Section<'_>) -> Delivery {
    section.allow_only(&[
        "allow_loopback_routes",
        "allowed_networks",
        "inet_protocols",
        "verify_domains",
        "paused",
        "mx_port",
        "ca_file",
    ]);
    let mx_port = section.number("mx_port").unwrap_or(25);
    if mx_port == 0 {
        section.add_problem("mx_port", "must be a port, 1 to 65535");
    }
    let inet_protocols = section.text("inet_protocols", |text| match text {
        "all" => Ok(InetProtocols::All),
        "ipv4" => Ok(InetProtocols::Ipv4),
        "ipv6" => Ok(InetProtocols::Ipv6),
        _ => Err("must be all, ipv4 or ipv6".into()),
    });
    Delivery {
        inet_protocols: inet_protocols.unwrap_or_default(),
        allow_loopback_routes: section.flag("allow_loopback_routes").unwrap_or(false),
        allowed_networks: section.texts("allowed_networks", network).unwrap_or_default(),
        verify_domains: section.flag("verify_domains").unwrap_or(true),
        paused: section.flag("paused").unwrap_or(false),
        mx_port,
        ca_file: section.text("ca_file", path),
    }
}

fn read_smarthost(section: &Section<'_>) -> Option<SmarthostLogin> {
    let options = ["server", "user", "password_file"];
    section.allow_only(&options);
    if !options.iter().any(|option| section.has(option)) {
        return None;
    }
    // The value may be copied from `delivery.smarthost` with its port. The port is dropped, because
    // the server's certificate has only the name.
    let server = section.required("server", |text| match text.parse() {
        Ok(mxfleet_state::Route::Servers(mut servers)) if servers.len() == 1 => {
            Ok(servers.remove(0).host)
        }
        _ => Err("is not a host name such as smtp.provider.example".to_owned()),
    });
    let user =
        section.required("user", |text| match text.is_empty() || text.contains(char::is_control) {
            true => Err("must be the name of an account".to_owned()),
            false => Ok(text.to_owned()),
        });
    let password_file = section.required("password_file", path);
    Some(SmarthostLogin { server: server?, user: user?, password_file: password_file? })
}

fn read_log(section: &Section<'_>) -> Log {
    section.allow_only(&["format", "deliveries"]);
    let format = section.text("format", |text| match text {
        "text" => Ok(LogFormat::Text),
        "json" => Ok(LogFormat::Json),
        _ => Err("must be text or json".into()),
    });
    let deliveries = section.text("deliveries", path);
    Log { format: format.unwrap_or(LogFormat::Text), deliveries }
}

fn node_name(text: &str) -> Result<String, String> {
    let ok = (1..=NODE_NAME_BYTES_MAX).contains(&text.len())
        && text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-');
    if ok { Ok(text.to_owned()) } else { Err("must be lowercase letters, digits, hyphens".into()) }
}

fn host_name(text: &str) -> Result<String, String> {
    domain_to_ascii(text).map(String::from).map_err(|_| "is not a host name".to_owned())
}

fn path(text: &str) -> Result<PathBuf, String> {
    if text.is_empty() { Err("must not be empty".into()) } else { Ok(PathBuf::from(text)) }
}

/// Reads a section that has only one key.
fn read_only_key<T>(
    section: &Section<'_>,
    key: &'static str,
    parse: fn(&str) -> Result<T, String>,
) -> Option<T> {
    section.allow_only(&[key]);
    section.text(key, parse)
}

fn logo_file(text: &str) -> Result<super::LogoFile, String> {
    let media_type = match text.to_lowercase().rsplit('.').next() {
        Some("svg") => "image/svg+xml",
        Some("png") => "image/png",
        Some("jpg" | "jpeg") => "image/jpeg",
        _ => return Err("must end in .svg, .png or .jpg".to_owned()),
    };
    Ok(super::LogoFile { path: PathBuf::from(text), media_type })
}

fn socket_address(text: &str) -> Result<SocketAddr, String> {
    text.parse().map_err(|_| "is not an address with a port such as 127.0.0.1:25".to_owned())
}

fn node_address(text: &str) -> Result<mxfleet_state::hosts::NodeAddress, String> {
    text.parse().map_err(|error: mxfleet_state::hosts::NodeAddressError| error.to_string())
}

fn name_server(text: &str) -> Result<SocketAddr, String> {
    let bare = text.parse().map(|ip: std::net::IpAddr| SocketAddr::new(ip, 53));
    bare.or_else(|_| text.parse()).map_err(|_| "is not the address of a name server".to_owned())
}
