//! A simulated DNS server. It is authoritative for the MX names, and serves the customers' records
//! from a file that the user edits. No other name exists, so a trial sends neither queries nor mail to
//! other machines.

mod zones;

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use hickory_proto::op::Message;
use hickory_proto::rr::{Name, Record};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::time::sleep;

use self::zones::FleetZone;
use super::fleet_file::{NameServer, persistent_address};

/// The port on which the simulated DNS server listens, unless the port is taken at the first start.
const PREFERRED_PORT: u16 = 8053;
/// The pause after a socket error, such as running out of file descriptors.
const ERROR_PAUSE: Duration = Duration::from_millis(100);
/// The largest DNS message (RFC 1035 section 4.2.2).
const MESSAGE_BYTES_MAX: usize = 65_535;

struct Server {
    zone: Mutex<FleetZone>,
    customers_file: PathBuf,
    /// The records from the last valid version of `customers_file`, and the error if the current
    /// version is invalid.
    customers: Mutex<(Vec<Record>, Option<String>)>,
}

/// Returns the address of the simulated DNS server for the fleet in `dir`.
pub(super) fn address(dir: &Path) -> anyhow::Result<SocketAddr> {
    persistent_address(&dir.join("dns.port"), PREFERRED_PORT)
}

/// Starts the DNS server for `zone`. If the customers' zone file does not exist, it is created with
/// `first_records`.
pub(super) async fn start(
    dir: &Path,
    zone: &str,
    first_records: &str,
) -> anyhow::Result<NameServer> {
    let customers_file = dir.join("customers.zone");
    if !customers_file.exists() {
        let head =
            "; Customers' records in the simulated DNS. Changes take effect at once.\n$TTL 1";
        std::fs::write(&customers_file, format!("{head}\n{first_records}"))?;
    }
    let address = address(dir)?;
    let in_use = || format!("{address} of the simulated DNS is in use by another program");
    let listener = TcpListener::bind(address).await.with_context(in_use)?;
    let socket = UdpSocket::bind(address).await.with_context(in_use)?;
    let server = Arc::new(Server {
        zone: Mutex::new(FleetZone::new(Name::from_ascii(format!("{zone}."))?)),
        customers_file: customers_file.clone(),
        customers: Mutex::default(),
    });
    tokio::spawn(Arc::clone(&server).serve_tcp(listener));
    tokio::spawn(server.serve_udp(socket));
    Ok(NameServer { address, customers_file })
}

impl Server {
    async fn serve_udp(self: Arc<Self>, socket: UdpSocket) {
        let mut buffer = vec![0; MESSAGE_BYTES_MAX];
        loop {
            let Ok((length, client)) = socket.recv_from(&mut buffer).await else {
                sleep(ERROR_PAUSE).await;
                continue;
            };
            // Errors are ignored, because a client without an answer repeats its query.
            if let Ok(response) = self.respond(&buffer[..length]) {
                let _ = socket.send_to(&response, client).await;
            }
        }
    }

    async fn serve_tcp(self: Arc<Self>, listener: TcpListener) {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => drop(tokio::spawn(Arc::clone(&self).serve_connection(stream))),
                Err(_) => sleep(ERROR_PAUSE).await,
            }
        }
    }

    /// Answers DNS requests on a TCP connection. Always ends with an error, at the latest when the
    /// client closes the connection.
    async fn serve_connection(self: Arc<Self>, mut stream: TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        loop {
            let request = receive(&mut stream).await?;
            send(&mut stream, &self.respond(&request)?).await?;
        }
    }

    fn respond(&self, bytes: &[u8]) -> io::Result<Vec<u8>> {
        let request = Message::from_vec(bytes).map_err(io::Error::other)?;
        let customers = self.load_customer_records();
        let response = self.zone.lock().respond(&request, &customers);
        response.ok_or(io::ErrorKind::InvalidData)?.to_vec().map_err(io::Error::other)
    }

    /// Reads the customers' records from their zone file. An error in the file is reported once,
    /// and the last valid records stay in use.
    fn load_customer_records(&self) -> Vec<Record> {
        let text = std::fs::read_to_string(&self.customers_file).map_err(|error| error.to_string());
        let mut known = self.customers.lock();
        match text.and_then(|text| zones::parse(&text).map_err(|error| error.to_string())) {
            Ok(records) => *known = (records, None),
            Err(error) if known.1.as_ref() == Some(&error) => {}
            Err(error) => {
                super::print(&format!("{}: {error}\n", self.customers_file.display()));
                known.1 = Some(error);
            }
        }
        known.0.clone()
    }
}

async fn send(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), message].concat()).await
}

async fn receive(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut message = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut message).await?;
    Ok(message)
}
