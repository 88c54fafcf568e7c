//! A TCP stream with or without TLS.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use rustls::ProtocolVersion;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_openssl::SslStream;
use tokio_rustls::client::TlsStream;

/// A connection with or without TLS.
#[derive(Debug)]
pub(crate) enum Socket {
    /// The connection is not encrypted.
    Plain(TcpStream),
    /// The connection is encrypted by rustls. The certificate was checked as the TLS policy
    /// requires.
    Tls(Box<TlsStream<TcpStream>>),
    /// The connection is encrypted by OpenSSL, with an old version or cipher.
    OldTls(Box<SslStream<TcpStream>>),
    #[cfg(feature = "testing")]
    Simulated(Box<dyn mxfleet_util::simulation::Stream>),
}

trait Duplex: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Duplex for T {}

impl Socket {
    fn stream(&mut self) -> Pin<&mut dyn Duplex> {
        Pin::new(match self {
            Self::Plain(stream) => stream,
            Self::Tls(stream) => stream,
            Self::OldTls(stream) => stream,
            #[cfg(feature = "testing")]
            Self::Simulated(stream) => stream,
        })
    }

    /// Returns the TLS version, such as "1.3"; `None` without TLS.
    pub(crate) fn tls_version(&self) -> Option<&'static str> {
        match self {
            Self::Plain(_) => None,
            #[cfg(feature = "testing")]
            Self::Simulated(_) => None,
            Self::Tls(stream) => match stream.get_ref().1.protocol_version() {
                Some(ProtocolVersion::TLSv1_3) => Some("1.3"),
                _ => Some("1.2"),
            },
            Self::OldTls(stream) => match stream.ssl().version_str() {
                "TLSv1" => Some("1.0"),
                version => Some(version.trim_start_matches("TLSv")),
            },
        }
    }

    /// Returns the certificates that the server has presented, its own first.
    pub(crate) fn chain(&self) -> Vec<CertificateDer<'static>> {
        match self {
            Self::Plain(_) => Vec::new(),
            #[cfg(feature = "testing")]
            Self::Simulated(_) => Vec::new(),
            Self::Tls(stream) => {
                stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec()
            }
            Self::OldTls(stream) => {
                let chain = stream.ssl().peer_cert_chain().into_iter().flatten();
                chain.filter_map(|one| one.to_der().ok()).map(CertificateDer::from).collect()
            }
        }
    }

    /// Sends the TCP acknowledgment for received data now instead of with the next write. A server
    /// that writes each reply separately waits for it (Nagle's algorithm), and the kernel would
    /// delay it by 40 ms.
    pub(crate) fn acknowledge(&self) {
        let stream = match self {
            Self::Plain(stream) => stream,
            Self::Tls(stream) => stream.get_ref().0,
            Self::OldTls(stream) => stream.get_ref(),
            #[cfg(feature = "testing")]
            Self::Simulated(_) => return,
        };
        // An error is ignored, because it only delays the acknowledgment.
        let _ = stream.set_quickack(true);
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.get_mut().stream().poll_read(cx, buf)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().stream().poll_write(cx, buf)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().stream().poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().stream().poll_shutdown(cx)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().stream().poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Plain(stream) => stream.is_write_vectored(),
            Self::Tls(stream) => stream.is_write_vectored(),
            Self::OldTls(stream) => stream.is_write_vectored(),
            #[cfg(feature = "testing")]
            Self::Simulated(_) => false,
        }
    }
}
