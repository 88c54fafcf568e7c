//! Opens and configures the listening sockets for SMTP.

use std::io;
use std::net::SocketAddr;

use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::TcpListener;

/// The maximum number of connections that wait for `accept`, which is the most that Linux allows by
/// default. If the backlog overflows before load shedding begins, the kernel drops connections of
/// known senders too.
const BACKLOG: i32 = 4096;

/// Listens on `address`. An IPv6 socket accepts only IPv6, so that `0.0.0.0` and `[::]` can be used
/// together.
///
/// # Errors
///
/// Fails if the socket cannot be created or bound: for example, the address is in use or not local,
/// or the port needs privileges.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    // Accepted sockets inherit `TCP_NODELAY` on Linux, which saves a system call for each
    // connection.
    socket.set_tcp_nodelay(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// Adopts a listening socket that the supervisor has opened.
///
/// # Errors
///
/// Fails if the socket does not accept TCP options, or cannot be registered with the runtime.
pub fn inherit(listener: std::net::TcpListener) -> io::Result<TcpListener> {
    let socket = Socket::from(listener);
    socket.set_tcp_nodelay(true)?;
    socket.set_nonblocking(true)?;
    TcpListener::from_std(socket.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn accepted_sockets_have_no_delay() {
        let listener = listen("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = listener.local_addr().unwrap();
        let (_client, accepted) =
            tokio::join!(tokio::net::TcpStream::connect(address), listener.accept());
        assert!(accepted.unwrap().0.nodelay().unwrap());
    }
}
