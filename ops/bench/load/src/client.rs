//! An SMTP client.

use std::io;
use std::time::{Duration, Instant};

use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// A TCP connection, with TLS or without.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin {}
impl<S: AsyncRead + AsyncWrite + Unpin> Stream for S {}

/// One connection to the server under test.
pub(crate) struct Client {
    stream: Box<dyn Stream>,
    buffer: Vec<u8>,
    /// The number of bytes in the buffer that were received and not processed yet.
    filled: usize,
}

impl Client {
    /// Receive the greeting on a new connection, and send EHLO.
    pub(crate) async fn greet(stream: TcpStream) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        let mut client = Self { stream: Box::new(stream), buffer: vec![0; 4096], filled: 0 };
        client.expect(b'2').await?;
        client.command(b"EHLO load.test\r\n", b'2').await?;
        Ok(client)
    }

    /// Returns how long the first reply after the handshake took.
    pub(crate) async fn start_tls(&mut self, tls: &TlsConnector) -> io::Result<Duration> {
        self.command(b"STARTTLS\r\n", b'2').await?;
        let name = ServerName::try_from("mx1.relay.example").map_err(io::Error::other)?;
        let tcp = std::mem::replace(&mut self.stream, Box::new(tokio::io::empty()));
        self.stream = Box::new(tls.connect(name, tcp).await?);
        let start = Instant::now();
        self.command(b"EHLO load.test\r\n", b'2').await?;
        Ok(start.elapsed())
    }

    /// Send a command, and expect a reply whose code begins with this digit.
    pub(crate) async fn command(&mut self, line: &[u8], digit: u8) -> io::Result<()> {
        self.write(line).await?;
        self.expect(digit).await
    }

    pub(crate) async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes).await?;
        self.stream.flush().await
    }

    /// Send a message. Returns the reply that refuses its recipient or its text, if there is one.
    pub(crate) async fn transaction(
        &mut self,
        from: &str,
        to: &str,
        text: &[u8],
    ) -> io::Result<Result<(), String>> {
        self.command(format!("MAIL FROM:<{from}>\r\nRCPT TO:<{to}>\r\n").as_bytes(), b'2').await?;
        if let Err(refusal) = self.reply(b'2').await? {
            self.command(b"RSET\r\n", b'2').await?;
            return Ok(Err(refusal));
        }
        self.command(b"DATA\r\n", b'3').await?;
        self.write(text).await?;
        self.reply(b'2').await
    }

    pub(crate) async fn quit(mut self) -> io::Result<()> {
        self.command(b"QUIT\r\n", b'2').await
    }

    /// Read one reply. Any other than the expected one is an error.
    pub(crate) async fn expect(&mut self, digit: u8) -> io::Result<()> {
        self.reply(digit).await?.map_err(io::Error::other)
    }

    /// Read one reply. Returns its text if its code begins with another digit.
    pub(crate) async fn reply(&mut self, digit: u8) -> io::Result<Result<(), String>> {
        loop {
            if let Some(end) = reply_end(&self.buffer[..self.filled]) {
                let text = || String::from_utf8_lossy(&self.buffer[..end]).into_owned();
                let reply = if self.buffer[0] == digit { Ok(()) } else { Err(text()) };
                self.buffer.copy_within(end..self.filled, 0);
                self.filled -= end;
                return Ok(reply);
            }
            let count = self.stream.read(&mut self.buffer[self.filled..]).await?;
            if count == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            self.filled += count;
        }
    }
}

/// The length of the first reply, or `None` if it is incomplete.
fn reply_end(bytes: &[u8]) -> Option<usize> {
    let mut start = 0;
    loop {
        let end = start + memchr::memchr(b'\n', &bytes[start..])? + 1;
        if bytes.get(start + 3) != Some(&b'-') {
            return Some(end);
        }
        start = end;
    }
}
