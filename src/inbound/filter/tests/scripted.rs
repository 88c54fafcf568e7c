//! A scripted Rspamd and scripted milters.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;

use parking_lot::Mutex;

/// A server that sends these answers, one for each request. Returns its URL, and what it received.
pub(super) fn rspamd(answers: Vec<&'static str>) -> (String, mpsc::Receiver<(String, String)>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (sender, received) = mpsc::channel();
    thread::spawn(move || {
        for answer in answers {
            let (stream, _) = listener.accept().unwrap();
            let (mut stream, mut head) = (BufReader::new(stream), String::new());
            while !head.ends_with("\r\n\r\n") {
                stream.read_line(&mut head).unwrap();
            }
            let head = head.to_ascii_lowercase();
            let length = head.split_once("content-length: ").unwrap().1;
            let mut body = vec![0; length.lines().next().unwrap().parse().unwrap()];
            stream.read_exact(&mut body).unwrap();
            sender.send((head, String::from_utf8(body).unwrap())).unwrap();
            let length = answer.len();
            let reply = format!("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {length}");
            write!(stream.get_mut(), "{reply}\r\n\r\n{answer}").unwrap();
        }
    });
    (url, received)
}

/// A milter. `script` gets each packet and returns the answers; without any, the milter continues.
/// The answer `!` closes the connection, and `!!` ends the milter. It can refuse `O`.
pub(super) struct Scripted {
    pub(super) address: String,
    /// The packets that it has received on each connection, without macros.
    seen: Arc<Mutex<Vec<Vec<String>>>>,
}

type Script = dyn Fn(&str) -> &'static [&'static [u8]] + Send + Sync;

impl Scripted {
    pub(super) fn start(
        script: impl Fn(&str) -> &'static [&'static [u8]] + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let milter = Self { address, seen: Arc::default() };
        let (seen, script) = (Arc::clone(&milter.seen), Arc::new(script));
        thread::spawn(move || {
            let crashes = Arc::new(AtomicUsize::new(0));
            for stream in listener.incoming().take_while(|_| crashes.load(Ordering::SeqCst) == 0) {
                let (seen, script, crashes) = (seen.clone(), script.clone(), crashes.clone());
                thread::spawn(move || Self::serve(stream.unwrap(), &*script, &seen, &crashes));
            }
        });
        milter
    }

    fn serve(
        mut stream: std::net::TcpStream,
        script: &Script,
        seen: &Mutex<Vec<Vec<String>>>,
        crashes: &AtomicUsize,
    ) -> io::Result<()> {
        let number = {
            let mut seen = seen.lock();
            seen.push(Vec::new());
            seen.len() - 1
        };
        let mut length = [0; 4];
        loop {
            stream.read_exact(&mut length)?;
            let mut packet = vec![0; u32::from_be_bytes(length) as usize];
            stream.read_exact(&mut packet)?;
            let text = String::from_utf8_lossy(&packet).replace('\0', " ").trim_end().to_owned();
            let answers: &[&[u8]] = match (packet[0], script(&text)) {
                (b'D' | b'Q', _) => continue,
                (b'O', []) => &[b"O\0\0\0\x06\0\0\x01\xff\0\0\0\0"],
                (_, []) => &[b"c"],
                (_, answers) => answers,
            };
            seen.lock()[number].push(text);
            for answer in answers {
                if answer.starts_with(b"!") {
                    crashes.fetch_add(answer.len() - 1, Ordering::SeqCst);
                    return Ok(());
                }
                let length = u32::try_from(answer.len()).unwrap().to_be_bytes();
                stream.write_all(&[&length, *answer].concat())?;
            }
        }
    }

    /// The packets with this letter on each connection.
    pub(super) fn packets(&self, letter: char) -> Vec<String> {
        let of = |packets: &Vec<String>| {
            let data = packets.iter().filter_map(|packet| packet.strip_prefix(letter));
            data.collect::<Vec<_>>().join(",")
        };
        self.seen.lock().iter().map(of).collect()
    }
}

/// A milter that sends these packets at the end of each message.
pub(super) fn ending(packets: &'static [&'static [u8]]) -> Scripted {
    Scripted::start(move |packet| if packet == "E" { packets } else { &[] })
}
