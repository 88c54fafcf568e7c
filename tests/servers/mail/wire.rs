//! One connection of the server: lines, texts, replies and TLS.

use std::io;
use std::pin::Pin;

use memchr::memmem;
use openssl::ssl::{Ssl, SslContext};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_openssl::SslStream;
use tokio_rustls::TlsAcceptor;

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// The TLS of a server.
#[derive(Clone)]
pub enum Acceptor {
    Modern(TlsAcceptor),
    /// With the versions, ciphers and certificates of old servers.
    Old(SslContext),
}

impl From<TlsAcceptor> for Acceptor {
    fn from(acceptor: TlsAcceptor) -> Self {
        Self::Modern(acceptor)
    }
}

/// A connection. Like Postfix, it sends its replies when it has no more input.
pub struct Wire {
    stream: Box<dyn Stream>,
    /// What has arrived, and was not read yet.
    pub input: Vec<u8>,
    replies: Vec<u8>,
    /// The number of reads from the socket.
    pub reads: usize,
    pub is_encrypted: bool,
}

impl Wire {
    pub(super) fn new(stream: TcpStream) -> Self {
        // This fails only if the client has gone away, which the first read shows.
        let _ = stream.set_nodelay(true);
        let (input, replies) = Default::default();
        Self { stream: Box::new(stream), input, replies, reads: 0, is_encrypted: false }
    }

    /// Adds bytes to the replies that wait to be sent.
    pub fn push(&mut self, bytes: &[u8]) {
        self.replies.extend_from_slice(bytes);
    }

    /// Sends the replies that wait.
    pub async fn flush(&mut self) -> io::Result<()> {
        self.stream.write_all(&std::mem::take(&mut self.replies)).await?;
        self.stream.flush().await
    }

    /// Reads a line, and returns it without its end.
    pub async fn line(&mut self) -> io::Result<String> {
        let line = self.until(b"\r\n").await?;
        Ok(String::from_utf8_lossy(&line[..line.len() - 2]).into_owned())
    }

    /// Reads a dot-stuffed text, and returns it with the final dot. Only CRLF.CRLF ends it.
    pub async fn text(&mut self) -> io::Result<Vec<u8>> {
        while self.input.len() < 3 {
            self.read().await?;
        }
        let end: &[u8] = if self.input.starts_with(b".\r\n") { b".\r\n" } else { b"\r\n.\r\n" };
        self.until(end).await
    }

    /// Sends nothing more, and returns all that arrives until the client closes the connection.
    pub async fn silence(&mut self) -> Vec<u8> {
        while self.read().await.is_ok() {}
        std::mem::take(&mut self.input)
    }

    /// Performs the TLS handshake.
    pub async fn start_tls(&mut self, acceptor: &Acceptor) -> io::Result<()> {
        self.flush().await?;
        assert!(self.input.is_empty(), "plain text before the handshake: {:?}", self.input);
        let plain = std::mem::replace(&mut self.stream, Box::new(tokio::io::empty()));
        self.stream = match acceptor {
            Acceptor::Modern(acceptor) => Box::new(acceptor.accept(plain).await?),
            Acceptor::Old(context) => {
                let mut stream = SslStream::new(Ssl::new(context)?, plain)?;
                Pin::new(&mut stream).accept().await.map_err(io::Error::other)?;
                Box::new(stream)
            }
        };
        self.is_encrypted = true;
        Ok(())
    }

    /// Ends the connection in order, also that of TLS.
    pub(super) async fn close(&mut self) {
        // The client may have closed the connection first.
        let _ = self.stream.shutdown().await;
    }

    async fn until(&mut self, end: &[u8]) -> io::Result<Vec<u8>> {
        let mut searched = 0;
        loop {
            if let Some(at) = memmem::find(&self.input[searched..], end) {
                let rest = self.input.split_off(searched + at + end.len());
                return Ok(std::mem::replace(&mut self.input, rest));
            }
            searched = self.input.len().saturating_sub(end.len());
            self.read().await?;
        }
    }

    async fn read(&mut self) -> io::Result<()> {
        self.flush().await?;
        self.reads += 1;
        self.input.reserve(64 << 10);
        match self.stream.read_buf(&mut self.input).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }
}
