//! The world around the fleet: BIND with all zones, and a Postfix that sends mail by MX lookup.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::support::dns::{DnsOptions, NameServer, Software};
use crate::support::message;
use crate::support::postfix::Postfix;
use crate::support::process::{attempt_with, with_clock_in};
use crate::support::smtp::Smtp;

/// The pause between two messages.
const PAUSE: Duration = Duration::from_millis(150);

pub struct Zones {
    pub server: NameServer,
    key_file: PathBuf,
    /// The prefix of the commands of BIND.
    wrapper: Vec<String>,
}

impl Zones {
    pub fn start(zones: &[(&str, &str)], key: &str, folder: &Path) -> Self {
        let key_file = folder.join("tsig.key");
        std::fs::write(&key_file, key).unwrap();
        let options = DnsOptions { key: Some(key.to_owned()), copies: None };
        let server = NameServer::with(Software::Bind, zones, &options);
        Self { server, key_file, wrapper: Vec::new() }
    }

    /// Let BIND follow the clock of the hosts, because TSIG compares their times (RFC 8945 section
    /// 5.2.3).
    pub fn use_clock_in(&mut self, file: &Path) {
        self.wrapper = with_clock_in(file);
        // The jemalloc of BIND reads the clock while libfaketime starts, so libc must allocate.
        let preload = self.wrapper.iter_mut().find(|word| word.starts_with("LD_PRELOAD="));
        preload.unwrap().push_str(":libc.so.6");
        self.server.restart_with(&self.wrapper);
    }

    /// Replace the MX records of a domain with those that a text lists for it, if it lists any.
    /// Each name must resolve at this moment.
    pub fn obey(&self, domain: &str, text: &str) {
        let mut additions = String::new();
        for record in text.split("IN MX ").skip(1) {
            let record = record.split(['<', '"', '\r', '\n']).next().unwrap();
            let line = format!("update add {domain}. 1 MX {record}\n");
            if !additions.contains(&line) {
                let (_, name) = record.split_once(' ').unwrap();
                assert_ne!(self.server.ask(name, "A"), "", "{name} is advised in\n{text}");
                additions.push_str(&line);
            }
        }
        if additions.is_empty() {
            return;
        }
        let mut script = format!("server 127.0.0.1 {}\n", self.server.address().port());
        writeln!(script, "update delete {domain}. MX\n{additions}send").unwrap();
        let words = ["nsupdate", "-k", self.key_file.to_str().unwrap()].map(str::to_owned);
        let done = attempt_with(&[&self.wrapper[..], &words].concat(), &script);
        assert!(done.status.success(), "{script}{done:?}");
    }
}

/// A thread that repeats a step until it is stopped or dropped.
pub struct Routine {
    running: mpsc::Sender<()>,
    thread: JoinHandle<usize>,
}

impl Routine {
    /// `step` gets the number of earlier steps.
    pub fn start(mut step: impl FnMut(usize) + Send + 'static) -> Self {
        let (running, stopped) = mpsc::channel();
        let thread = std::thread::spawn(move || {
            let mut steps = 0;
            while stopped.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout) {
                step(steps);
                steps += 1;
            }
            steps
        });
        Self { running, thread }
    }

    /// Returns the number of steps.
    pub fn stop(self) -> usize {
        drop(self.running);
        self.thread.join().unwrap()
    }
}

/// Hand numbered messages for these recipients in turn to Postfix.
pub fn send_in_turn(postfix: &Postfix, recipients: Vec<String>) -> Routine {
    let server = postfix.address();
    Routine::start(move |number| {
        let mut client = Smtp::greeted(server);
        for (line, code) in [
            (format!("MAIL FROM:<{}>", message::sender(number as u64)), 250),
            (format!("RCPT TO:<{}>", recipients[number % recipients.len()]), 250),
            ("DATA".to_owned(), 354),
            (format!("Subject: Hello\r\n\r\nnumber={number};\r\n."), 250),
        ] {
            assert_eq!(client.command(&line).code, code, "{line}");
        }
    })
}

/// The number of such a message, also if it is attached to another one.
pub fn number(text: &[u8]) -> usize {
    let text = String::from_utf8_lossy(text);
    let (_, rest) = text.rsplit_once("number=").unwrap_or_else(|| panic!("{text}"));
    rest.split_once(';').unwrap().0.parse().unwrap()
}
