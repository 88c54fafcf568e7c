//! A minimal SMTP client that sends exactly the given bytes.

use std::io::{Read, Write};
use std::net::{IpAddr, Shutdown, SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use socket2::{Domain, Socket, Type};

use super::ca::Ca;

/// Timeout for a reply.
const TIMEOUT: Duration = Duration::from_secs(20);

trait Wire: Read + Write + Send {}
impl<T: Read + Write + Send> Wire for T {}

/// A reply: code and lines.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reply {
    /// 0 if the server closed the connection.
    pub code: u16,
    /// All lines without codes, joined by newlines.
    pub text: String,
}

impl Reply {
    /// Whether the server closed the connection.
    pub fn is_closed(&self) -> bool {
        self.code == 0
    }

    /// Code and text in one line.
    pub fn line(&self) -> String {
        format!("{} {}", self.code, self.text)
    }

    /// Whether the reply has this code and its text begins with `text`, such as an enhanced status
    /// code.
    pub fn is(&self, code: u16, text: &str) -> bool {
        self.code == code && self.text.starts_with(text)
    }
}

/// An SMTP connection.
pub struct Smtp {
    wire: Box<dyn Wire>,
    socket: TcpStream,
    pending: Vec<u8>,
}

impl std::fmt::Debug for Smtp {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Smtp").field("socket", &self.socket).finish_non_exhaustive()
    }
}

impl Smtp {
    /// Connect without reading the greeting.
    pub fn open(server: SocketAddr) -> std::io::Result<Self> {
        Ok(Self::over(TcpStream::connect(server)?))
    }

    /// Use an existing connection without reading the greeting.
    pub fn over(socket: TcpStream) -> Self {
        socket.set_nodelay(true).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        Self { wire: Box::new(socket.try_clone().unwrap()), socket, pending: Vec::new() }
    }

    /// Connect and read the greeting, which must be 220.
    pub fn connect(server: SocketAddr) -> Self {
        let mut client = Self::open(server).unwrap();
        let banner = client.reply();
        assert_eq!(banner.code, 220, "{banner:?}");
        client
    }

    /// Connect, read the greeting and send EHLO.
    pub fn greeted(server: SocketAddr) -> Self {
        let mut client = Self::connect(server);
        let reply = client.command("EHLO client.test");
        assert_eq!(reply.code, 250, "{reply:?}");
        client
    }

    /// Wait this long for each reply.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.socket.set_read_timeout(Some(timeout)).unwrap();
    }

    /// Send bytes. The next `reply` reports errors.
    pub fn send(&mut self, bytes: &[u8]) {
        let _ = self.wire.write_all(bytes).and_then(|()| self.wire.flush());
    }

    /// Send a line and read the reply.
    pub fn command(&mut self, line: &str) -> Reply {
        self.send(format!("{line}\r\n").as_bytes());
        self.reply()
    }

    /// Read a reply.
    pub fn reply(&mut self) -> Reply {
        self.try_reply().unwrap_or_else(|error| Reply { code: 0, text: error.to_string() })
    }

    /// Read a reply or return the error.
    pub fn try_reply(&mut self) -> std::io::Result<Reply> {
        let mut lines = Vec::new();
        loop {
            let line = self.line()?;
            let code = line.get(..3).and_then(|code| code.parse().ok());
            let (Some(code), Some(text)) = (code, line.get(3..)) else {
                return Err(std::io::Error::other(format!("not a reply line: {line:?}")));
            };
            lines.push(text.get(1..).unwrap_or_default().to_owned());
            if !text.starts_with('-') {
                return Ok(Reply { code, text: lines.join("\n") });
            }
        }
    }

    fn line(&mut self) -> std::io::Result<String> {
        loop {
            if let Some(end) = self.pending.iter().position(|&byte| byte == b'\n') {
                let line: Vec<u8> = self.pending.drain(..=end).collect();
                let line = line.strip_suffix(b"\r\n").ok_or_else(|| {
                    std::io::Error::other("a reply line that does not end in CRLF")
                })?;
                return Ok(String::from_utf8_lossy(line).into_owned());
            }
            let mut piece = [0; 4096];
            match self.wire.read(&mut piece) {
                Ok(0) => return Err(std::io::ErrorKind::UnexpectedEof.into()),
                Ok(count) => self.pending.extend_from_slice(&piece[..count]),
                // A debugger or a suspended machine interrupts reads with a timeout.
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Whether nothing arrives for `pause`, so that there is no unexpected reply.
    pub fn is_silent(&mut self, pause: Duration) -> bool {
        self.socket.set_read_timeout(Some(pause)).unwrap();
        let mut piece = [0; 4096];
        let silent = match self.wire.read(&mut piece) {
            Ok(count) => {
                self.pending.extend_from_slice(&piece[..count]);
                false
            }
            Err(_) => self.pending.is_empty(),
        };
        self.socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        silent
    }

    /// Send MAIL and RCPT for each recipient, and return the replies.
    pub fn envelope(&mut self, from: &str, to: &[&str]) -> Vec<Reply> {
        let mut replies = vec![self.command(&format!("MAIL FROM:<{from}>"))];
        replies.extend(to.iter().map(|to| self.command(&format!("RCPT TO:<{to}>"))));
        replies
    }

    /// Send a message with DATA. Returns the reply to the final dot, or the rejection that ended
    /// the transaction. The text must not be dot-stuffed.
    pub fn deliver(&mut self, from: &str, to: &[&str], text: &[u8]) -> Reply {
        for reply in self.envelope(from, to) {
            if reply.code != 250 {
                return reply;
            }
        }
        let go = self.command("DATA");
        if go.code != 354 {
            return go;
        }
        let mut wire = stuffed(text);
        wire.extend_from_slice(b".\r\n");
        self.send(&wire);
        self.reply()
    }

    /// Send a chunk with BDAT (RFC 3030).
    pub fn bdat(&mut self, chunk: &[u8], last: bool) -> Reply {
        let last = if last { " LAST" } else { "" };
        let mut wire = format!("BDAT {}{last}\r\n", chunk.len()).into_bytes();
        wire.extend_from_slice(chunk);
        self.send(&wire);
        self.reply()
    }

    /// Send STARTTLS and do the handshake. The certificate must be signed by `ca` for `name`.
    pub fn starttls(mut self, ca: &Ca, name: &str) -> Self {
        let go = self.command("STARTTLS");
        assert_eq!(go.code, 220, "{go:?}");
        self.secured(&Arc::new(ca.client()), name)
    }

    /// Do a TLS handshake. If the certificate is not valid for `name`, the next reply is an error.
    pub fn secured(self, client: &Arc<rustls::ClientConfig>, name: &str) -> Self {
        let server = rustls::pki_types::ServerName::try_from(name.to_owned()).unwrap();
        let connection = rustls::ClientConnection::new(Arc::clone(client), server).unwrap();
        let stream = rustls::StreamOwned::new(connection, self.socket.try_clone().unwrap());
        Self { wire: Box::new(stream), socket: self.socket, pending: Vec::new() }
    }

    /// Read until the server closes the connection.
    pub fn rest(&mut self) -> Vec<u8> {
        let mut rest = std::mem::take(&mut self.pending);
        // After a reset, the bytes before it are valid.
        let _ = self.wire.read_to_end(&mut rest);
        rest
    }

    /// Close the sending side of the connection.
    pub fn close_writing(&mut self) {
        let _ = self.socket.shutdown(Shutdown::Write);
    }

    /// Reset the connection, as if the client crashed.
    pub fn vanish(self) {
        let _ = self.socket.shutdown(Shutdown::Both);
    }
}

/// Connect from a chosen address of this machine.
pub fn connect_from(address: impl Into<IpAddr>, server: SocketAddr) -> TcpStream {
    let socket = Socket::new(Domain::for_address(server), Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::new(address.into(), 0).into()).unwrap();
    socket.connect(&server.into()).unwrap();
    socket.into()
}

/// The dot-stuffed text. A missing CRLF at the end is added, since the final dot needs its own
/// line.
pub fn stuffed(text: &[u8]) -> Vec<u8> {
    let mut wire = Vec::with_capacity(text.len() + 64);
    for line in text.split_inclusive(|&byte| byte == b'\n') {
        if line.starts_with(b".") {
            wire.push(b'.');
        }
        wire.extend_from_slice(line);
    }
    if !wire.is_empty() && !wire.ends_with(b"\r\n") {
        wire.extend_from_slice(b"\r\n");
    }
    wire
}
