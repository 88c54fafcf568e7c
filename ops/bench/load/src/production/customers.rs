//! Customers' servers at a distance. Each address of this machine is one of them.

use std::cell::RefCell;
use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_rustls::TlsAcceptor;

use super::ledger::Ledger;
use crate::sink::{Received, Sink, listen};

/// Everything that a server writes is delayed by this much.
const ROUND_TRIP: Duration = Duration::from_millis(30);
/// Sessions of one server. Further clients wait for the greeting, as they do with Postfix.
const SESSIONS_MAX: usize = 20;

/// All servers.
pub(super) struct Customers {
    sink: Sink,
    ledger: Rc<RefCell<Ledger>>,
    sessions: RefCell<HashMap<IpAddr, Rc<Semaphore>>>,
}

impl Customers {
    pub(super) fn new(tls: TlsAcceptor, ledger: &Rc<RefCell<Ledger>>) -> Rc<Self> {
        let (sink, ledger) = (Sink::with_tls(tls), Rc::clone(ledger));
        Rc::new(Self { sink, ledger, sessions: RefCell::default() })
    }

    /// Accept connections at this port from now on.
    pub(super) fn open(self: &Rc<Self>, port: u16) -> io::Result<u16> {
        let (listener, customers) =
            (listen(SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)))?, Rc::clone(self));
        spawn_local(async move {
            // After an error, mail is missing, and the benchmark fails.
            while let Ok((stream, _)) = listener.accept().await {
                let customers = Rc::clone(&customers);
                // An error ends only the session with this client.
                spawn_local(async move { customers.serve(stream).await.ok() });
            }
        });
        Ok(port)
    }

    async fn serve(&self, stream: TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let (server, new) = (stream.local_addr()?.ip(), || Rc::new(Semaphore::new(SESSIONS_MAX)));
        let sessions = Rc::clone(self.sessions.borrow_mut().entry(server).or_insert_with(new));
        sleep(ROUND_TRIP).await; // the handshake of TCP
        let _session = sessions.acquire().await;
        let ((input, mut output), (sent, mut underway)) =
            (stream.into_split(), mpsc::unbounded_channel());
        let record = |received: Received<'_>| {
            self.ledger.borrow_mut().arrive(server, &received, Instant::now().into_std());
        };
        let session = self.sink.serve(tokio::io::join(input, Distant(sent)), &record);
        let distance = async {
            while let Some((due, bytes)) = underway.recv().await {
                sleep_until(due).await;
                output.write_all(&bytes).await?;
            }
            Ok(())
        };
        let (served, written) = tokio::join!(session, distance);
        served.and(written)
    }
}

/// Passes on what is written, with the time at which it is due.
struct Distant(mpsc::UnboundedSender<(Instant, Vec<u8>)>);

impl AsyncWrite for Distant {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let sent = self.0.send((Instant::now() + ROUND_TRIP, bytes.to_vec()));
        Poll::Ready(sent.map(|()| bytes.len()).map_err(|_| io::ErrorKind::BrokenPipe.into()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
