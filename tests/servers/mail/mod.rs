//! The scripted mail server.
//!
//! A [`Listener`] accepts connections, and a test drives each with one of two kinds of script:
//!
//! - [`converse`] speaks SMTP, and a [`Script`] changes single replies.
//! - A [`Playback`] lists every byte that is sent, and every command that must arrive.

mod dialog;
mod playback;
mod wire;

use std::collections::HashMap;
use std::io;
use std::net::{Ipv4Addr, Shutdown, SocketAddr};
use std::sync::Arc;

use parking_lot::Mutex;
use socket2::{SockRef, Socket};
use tokio::net::TcpListener;
use tokio::task::{AbortHandle, JoinSet};

pub use self::dialog::{Action, Script, Session, Step, address, converse};
pub use self::playback::{Playback, Played};
pub use self::wire::{Acceptor, Wire};

/// A loopback port that the kernel selects.
pub const ANYWHERE: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// A server that runs on the current runtime until it is stopped. Clones refer to the same server.
#[derive(Clone)]
pub struct Listener {
    pub address: SocketAddr,
    task: AbortHandle,
    /// The open sockets by their number. The one that listens has the number 0.
    sockets: Arc<Mutex<HashMap<usize, Socket>>>,
}

impl Listener {
    /// Listens at `address`, and runs `serve` for each connection and its number, counted from 1.
    pub fn start<F>(address: SocketAddr, serve: impl Fn(Wire, usize) -> F + Send + 'static) -> Self
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let listener = bind(address);
        let address = listener.local_addr().unwrap();
        let first = (0, SockRef::from(&listener).try_clone().unwrap());
        let sockets = Arc::new(Mutex::new(HashMap::from([first])));
        let open = Arc::clone(&sockets);
        let task = tokio::spawn(async move {
            // The sessions end with this task.
            let (mut sessions, mut number) = (JoinSet::new(), 0);
            loop {
                let stream = match listener.accept().await {
                    Ok((stream, _)) => stream,
                    Err(error) if error.kind() == io::ErrorKind::InvalidInput => return,
                    Err(_) => continue,
                };
                number += 1;
                open.lock().insert(number, SockRef::from(&stream).try_clone().unwrap());
                let (session, open) = (serve(Wire::new(stream), number), Arc::clone(&open));
                while sessions.try_join_next().is_some() {}
                sessions.spawn(async move {
                    session.await;
                    open.lock().remove(&number).inspect(close);
                });
            }
        });
        Self { address, task: task.abort_handle(), sockets }
    }

    /// Closes the port and all connections before it returns, so that the port can be used again.
    pub fn stop(&self) {
        self.task.abort();
        self.sockets.lock().drain().for_each(|(_, socket)| close(&socket));
    }
}

fn bind(address: SocketAddr) -> TcpListener {
    let listener = std::net::TcpListener::bind(address).unwrap();
    listener.set_nonblocking(true).unwrap();
    TcpListener::from_std(listener).unwrap()
}

fn close(socket: &Socket) {
    // This fails only if the client has closed the connection first.
    let _ = socket.shutdown(Shutdown::Both);
}
