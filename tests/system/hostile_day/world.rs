//! The name server, silent mail servers and filters of a hostile day.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::spawn;

use parking_lot::Mutex;

/// Returns the address of the mail server of `sN.junk.test`.
pub fn junk_address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(127, 10, 0, number)
}

/// Starts a name server. All mail passes SPF, except that names below `slow.test` get no answer.
/// The mail server of `sN.junk.test` is at [`junk_address`], and that of others on 127.0.0.1.
pub fn name_server() -> SocketAddr {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap();
    spawn(move || {
        let mut query = [0; 1500];
        while let Ok((_, client)) = socket.recv_from(&mut query) {
            if let Some(answer) = answer(&query) {
                socket.send_to(&answer, client).unwrap();
            }
        }
    });
    address
}

fn answer(query: &[u8]) -> Option<Vec<u8>> {
    let (mut at, mut labels) = (12, Vec::new());
    while query[at] != 0 {
        let end = at + 1 + usize::from(query[at]);
        labels.push(String::from_utf8_lossy(&query[at + 1..end]).to_lowercase());
        at = end;
    }
    let name = labels.join(".");
    let junk = name.strip_suffix(".junk.test").and_then(|label| label[1..].parse().ok());
    let data = match query[at + 2] {
        _ if name.ends_with("slow.test") => return None,
        1 => junk.map_or(Ipv4Addr::LOCALHOST, junk_address).octets().to_vec(),
        16 if !name.contains('_') => b"\x0bv=spf1 +all".to_vec(),
        _ => Vec::new(),
    };
    let counts = [0x81, 0x80, 0, 1, 0, u8::from(!data.is_empty()), 0, 0, 0, 0];
    let mut answer = [&query[..2], &counts, &query[12..at + 5]].concat();
    if !data.is_empty() {
        let length = u8::try_from(data.len()).unwrap();
        answer.extend([0xc0, 12, 0, query[at + 2], 0, 1, 0, 0, 1, 0, 0, length]);
        answer.extend(data);
    }
    Some(answer)
}

/// Starts the servers of the first `count` junk domains, which take connections and say nothing.
pub fn silent_servers(count: u8, port: u16) -> Vec<TcpListener> {
    (1..=count).map(|number| TcpListener::bind((junk_address(number), port)).unwrap()).collect()
}

/// A filter that never finishes its check of mail from `junk.test`.
pub struct Filter {
    pub address: SocketAddr,
    stuck: Arc<AtomicUsize>,
}

impl Filter {
    /// Starts a milter, which sends `body_bytes` of a new body for each message.
    pub fn milter(body_bytes: usize) -> Self {
        Self::start(usize::MAX, move |stream| milter_dialog(stream, body_bytes))
    }

    /// Starts a worker of Rspamd, which answers nobody while `capacity` checks are stuck.
    pub fn rspamd(capacity: usize) -> Self {
        Self::start(capacity, rspamd_dialog)
    }

    pub fn stuck(&self) -> usize {
        self.stuck.load(Ordering::SeqCst)
    }

    /// `dialog` returns when its connection ends, or with `Some` when it gets stuck.
    fn start(
        capacity: usize,
        dialog: impl Fn(&TcpStream) -> Option<()> + Copy + Send + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let filter = Self { address: listener.local_addr().unwrap(), stuck: Arc::default() };
        let (stuck, open) = (Arc::clone(&filter.stuck), Arc::new(Mutex::new(Vec::new())));
        spawn(move || {
            for stream in listener.incoming().flatten() {
                let (stuck, open) = (Arc::clone(&stuck), Arc::clone(&open));
                spawn(move || {
                    if stuck.load(Ordering::SeqCst) >= capacity || dialog(&stream).is_some() {
                        stuck.fetch_add(1, Ordering::SeqCst);
                        open.lock().push(stream);
                    }
                });
            }
        });
        filter
    }
}

fn milter_dialog(mut stream: &TcpStream, body_bytes: usize) -> Option<()> {
    let send = |mut stream: &TcpStream, packet: &[u8]| {
        let length = u32::try_from(packet.len()).unwrap().to_be_bytes();
        stream.write_all(&[&length, packet].concat()).ok()
    };
    let mut is_junk = false;
    loop {
        let mut length = [0; 4];
        stream.read_exact(&mut length).ok()?;
        let mut packet = vec![0; u32::from_be_bytes(length) as usize];
        stream.read_exact(&mut packet).ok()?;
        is_junk |= packet[0] == b'M' && String::from_utf8_lossy(&packet).contains("junk.test");
        match packet[0] {
            // Version 6, the right to change the body, and all steps of the protocol.
            b'O' => send(stream, b"O\0\0\0\x06\0\0\0\x02\0\0\0\0")?,
            b'D' | b'A' | b'Q' => {}
            b'E' => {
                for part in b"new body\r\n".repeat(body_bytes / 10).chunks(50_000) {
                    send(stream, &[b"b", part].concat())?;
                }
                if is_junk {
                    return Some(());
                }
                send(stream, b"a")?;
            }
            _ => send(stream, b"c")?,
        }
    }
}

fn rspamd_dialog(mut stream: &TcpStream) -> Option<()> {
    let (mut reader, mut head) = (BufReader::new(stream), String::new());
    while !head.ends_with("\r\n\r\n") {
        reader.read_line(&mut head).ok().filter(|bytes| *bytes > 0)?;
    }
    if head.contains("junk.test") {
        return Some(());
    }
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "))?;
    reader.read_exact(&mut vec![0; length.parse().unwrap()]).ok()?;
    let body = r#"{"action":"no action","score":0,"required_score":15,"symbols":{}}"#;
    let head = format!("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}", body.len());
    write!(stream, "{head}\r\n\r\n{body}").ok().and(None)
}
