//! `mxfleet health`: a health check for containers and scripts.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::Args;

use super::run::load_config;
use super::{EXIT_FAILED, output};

/// The timeout for connecting, writing and reading. A node that takes longer counts as unhealthy.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of bytes to read of the HTTP response, whose body is a single line.
const ANSWER_BYTES_MAX: u64 = 4096;

/// Arguments of `mxfleet health`.
#[derive(Debug, Args)]
pub(super) struct HealthArgs {
    /// Configuration file of the node
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Also fail if the node does not accept mail
    #[arg(long)]
    ready: bool,
}

pub(super) fn health(args: &HealthArgs) -> ExitCode {
    let config = match load_config(&args.config) {
        Ok(config) => config,
        Err(code) => return code,
    };
    let path = if args.ready { "/readyz" } else { "/healthz" };
    match config
        .http
        .context("the configuration has no [http] listener")
        .and_then(|a| get_health(a, path))
    {
        Ok(answer) => {
            eprintln!("{}", output::sanitize(answer.trim()));
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("mxfleet: {}", output::sanitize(&output::error_text(&error)));
            ExitCode::from(EXIT_FAILED)
        }
    }
}

/// Requests the health endpoint `path` from the node, and returns the response body if the status
/// is 200.
fn get_health(listener: SocketAddr, path: &str) -> anyhow::Result<String> {
    let address = connect_address(listener);
    let mut stream = TcpStream::connect_timeout(&address, TIMEOUT)
        .with_context(|| format!("the node does not listen on {address}"))?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    let mut answer = String::new();
    write!(stream, "GET {path} HTTP/1.0\r\n\r\n")?;
    let mut bounded = stream.take(ANSWER_BYTES_MAX);
    bounded.read_to_string(&mut answer).context("the node does not answer")?;
    let (head, body) = answer.split_once("\r\n\r\n").context("the response is not HTTP")?;
    if head.split(' ').nth(1) != Some("200") {
        bail!("{}", body.trim());
    }
    Ok(body.to_owned())
}

/// Returns the address at which to connect to `listener`. A listener on all addresses is reached on
/// loopback.
fn connect_address(listener: SocketAddr) -> SocketAddr {
    let ip = match listener.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, listener.port())
}
