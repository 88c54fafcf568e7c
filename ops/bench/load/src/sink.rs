//! A customer's server that rejects some recipients as unknown, and discards all mail.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, BufWriter};
use tokio::net::{TcpListener, TcpSocket};
use tokio_rustls::TlsAcceptor;

use crate::client::Stream;
use crate::text::Text;

/// The reply to EHLO without its last line.
const EXTENSIONS: &[u8] = b"250-sink.test\r\n250-PIPELINING\r\n250-SIZE 104857600\r\n\
    250-8BITMIME\r\n250-SMTPUTF8\r\n250-ENHANCEDSTATUSCODES\r\n";

/// Connections that wait to be accepted. A busy server must not drop any.
const BACKLOG: u32 = 4096;
/// Bytes that are read at once.
const BUFFER_BYTES: usize = 32 * 1024;

/// A message that has arrived.
pub(crate) struct Received<'a> {
    /// The addresses of its recipients, joined.
    pub(crate) to: &'a str,
    pub(crate) is_tls: bool,
    pub(crate) text: &'a Text,
}

/// Is shown each message before it is accepted.
pub(crate) type Observer<'a> = &'a dyn Fn(Received<'_>);

/// What all sessions share.
pub(crate) struct Sink {
    tls: TlsAcceptor,
    /// Compute SHA-256 of each text, which every verifier of DKIM must do.
    hashes: bool,
}

/// Do only what every relay must do: speak SMTP with TLS, and hash each text.
pub(crate) async fn floor(tls: TlsAcceptor, address: SocketAddr) -> io::Result<()> {
    let (listener, sink) = (listen(address)?, Rc::new(Sink { tls, hashes: true }));
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let sink = Rc::clone(&sink);
        // An error ends only the session with this client.
        tokio::task::spawn_local(async move { sink.serve(stream, &|_| {}).await.ok() });
    }
}

/// Listen at this address.
pub(crate) fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

impl Sink {
    /// A server with STARTTLS that knows all recipients but those that begin with `guess`.
    pub(crate) fn with_tls(tls: TlsAcceptor) -> Self {
        Self { tls, hashes: false }
    }

    /// Serve one client.
    pub(crate) async fn serve(
        &self,
        stream: impl Stream,
        observer: Observer<'_>,
    ) -> io::Result<()> {
        let mut stream = buffered(stream);
        stream.write_all(b"220 sink.test ESMTP\r\n").await?;
        if self.reply(&mut stream, false, observer).await? {
            let stream = self.tls.accept(stream.into_inner().into_inner()).await?;
            self.reply(&mut buffered(stream), true, observer).await?;
        }
        Ok(())
    }

    /// Reply to all commands. Returns true if the client wants to start TLS.
    async fn reply<S: Stream>(
        &self,
        stream: &mut Buffered<S>,
        is_tls: bool,
        observer: Observer<'_>,
    ) -> io::Result<bool> {
        let (mut line, mut to) = (Vec::new(), String::new());
        loop {
            // Replies to pipelined commands are sent together.
            if stream.buffer().is_empty() {
                stream.flush().await?;
            }
            line.clear();
            if stream.read_until(b'\n', &mut line).await? == 0 {
                return Ok(false);
            }
            let reply: &[u8] = match line.get(..4).unwrap_or_default() {
                b"EHLO" => {
                    stream.write_all(EXTENSIONS).await?;
                    if is_tls { b"250 HELP\r\n" } else { b"250 STARTTLS\r\n" }
                }
                b"STAR" => {
                    stream.write_all(b"220 2.0.0 Ready to start TLS\r\n").await?;
                    stream.flush().await?;
                    return Ok(true);
                }
                b"RCPT" if line.starts_with(b"RCPT TO:<guess") => b"550 5.1.1 User unknown\r\n",
                b"RCPT" => {
                    to += String::from_utf8_lossy(&line).split(['<', '>']).nth(1).unwrap_or("?");
                    b"250 2.1.5 Ok\r\n"
                }
                b"DATA" if !to.is_empty() => {
                    let text = self.receive_text(stream).await?;
                    observer(Received { to: &std::mem::take(&mut to), is_tls, text: &text });
                    b"250 2.0.0 Ok\r\n"
                }
                b"DATA" => b"554 5.5.1 No valid recipients\r\n",
                b"QUIT" => {
                    stream.write_all(b"221 2.0.0 Bye\r\n").await?;
                    stream.flush().await?;
                    return Ok(false);
                }
                _ => {
                    to.clear();
                    b"250 2.0.0 Ok\r\n"
                }
            };
            stream.write_all(reply).await?;
        }
    }

    async fn receive_text<S: Stream>(&self, stream: &mut Buffered<S>) -> io::Result<Text> {
        stream.write_all(b"354 End data with <CR><LF>.<CR><LF>\r\n").await?;
        stream.flush().await?;
        let mut text = Text::new(self.hashes);
        while !text.is_complete() {
            let taken = text.take(stream.fill_buf().await?);
            if taken == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            stream.consume(taken);
        }
        Ok(text)
    }
}

type Buffered<S> = BufReader<BufWriter<S>>;

fn buffered<S: Stream>(stream: S) -> Buffered<S> {
    BufReader::with_capacity(BUFFER_BYTES, BufWriter::new(stream))
}
