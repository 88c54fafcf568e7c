//! A TCP proxy in front of a real server, which can make its answers fail.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;

use parking_lot::Mutex;

/// What happens to the server's answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    None,
    /// Nothing arrives, and the connection stays open.
    Silence,
    /// Other bytes arrive.
    Corruption,
    /// The connection is closed.
    Close,
}

/// The proxy. Its threads end with the test.
#[derive(Debug)]
pub struct Proxy {
    /// Where clients connect.
    pub address: SocketAddr,
    fault: Arc<Mutex<Fault>>,
}

impl Proxy {
    /// Start a proxy for `server`.
    pub fn start(server: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let fault = Arc::new(Mutex::new(Fault::None));
        let shared = Arc::clone(&fault);
        std::thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                let Ok(server) = TcpStream::connect(server) else { continue };
                let (from_client, from_server) = (client.try_clone(), server.try_clone());
                let fault = Arc::clone(&shared);
                std::thread::spawn(move || {
                    copy(from_client.unwrap(), server, &Mutex::new(Fault::None))
                });
                std::thread::spawn(move || copy(from_server.unwrap(), client, &fault));
            }
        });
        Self { address, fault }
    }

    /// Change the fault, for open connections, too.
    pub fn set(&self, fault: Fault) {
        *self.fault.lock() = fault;
    }
}

/// Copy until either side closes the connection.
fn copy(mut from: TcpStream, mut to: TcpStream, fault: &Mutex<Fault>) {
    let mut buffer = [0; 16 * 1024];
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        let bytes = &mut buffer[..length];
        match *fault.lock() {
            Fault::None => {}
            Fault::Silence => continue,
            Fault::Corruption => bytes.iter_mut().for_each(|byte| *byte ^= 0x15),
            Fault::Close => break,
        }
        if to.write_all(bytes).is_err() {
            break;
        }
    }
    let _ = to.shutdown(Shutdown::Both);
    let _ = from.shutdown(Shutdown::Both);
}
