//! One client repeats every attack on the checks and filters, and another client's mail is still
//! accepted, checked, filtered and delivered. The long version lasts a minute and adds Rspamd.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::scope;
use std::time::{Duration, Instant};

use crate::smtp::filters::{EICAR, client_from};
use crate::support::dns::{NameServer, Software};
use crate::support::filters::{ClamAv, Rspamd};
use crate::support::node::{Node, Setup};
use crate::support::sink::Sink;
use crate::support::{SOON, eventually, is_long_run, scratch};

/// What the guide promises for a few sessions with any input.
const RESIDENT_BYTES_MAX: u64 = 256 << 20;

/// Its name, and the sender and the header of its message number `n`.
type Attack = (&'static str, fn(usize) -> (String, String));

const ATTACKS: [Attack; 10] = [
    ("SPF macros", |_| (format!("{}@macros.evil.test", "+".repeat(1900)), String::new())),
    ("large records", |n| {
        (format!("a@s{n}.large.evil.test"), format!("From: a@a.b.c.d.e.n{n}.large.evil.test\r\n"))
    }),
    ("many servers", |n| (format!("a@s{n}.many.evil.test"), String::new())),
    ("many signatures", |n| plain(signature(n, "from").repeat(500))),
    ("long signatures", |n| {
        plain(signature(n, &"a:".repeat(9000)).repeat(8) + &"B:\r\n".repeat(1900))
    }),
    ("a long name", |_| plain(format!("{}: x\r\n", "X".repeat(70_000)))),
    ("a long field", |_| plain(format!("X-Long: {}\r\n", "word\r\n ".repeat(35_000)))),
    ("many fields", |_| plain("X-Virus-Status: Clean\r\n".repeat(1990))),
    ("too many fields", |_| plain("a:\r\n".repeat(80_000))),
    ("forged fields", |_| plain("Authentication-Results: (x) mx1.relay.example;\r\n".repeat(1990))),
];

fn plain(header: String) -> (String, String) {
    ("a@evil.test".to_owned(), header)
}

fn signature(number: usize, fields: &str) -> String {
    format!(
        "DKIM-Signature: v=1; a=rsa-sha256; c=relaxed/relaxed; d=large.evil.test; s=s{number}; \
         h={fields}:from; bh=AAAA; b=AAAA\r\n"
    )
}

fn evil_zone() -> String {
    let macros = format!("v=spf1 redirect={}.evil.test", "%{L}".repeat(15_000));
    let strings = macros.as_bytes().chunks(250).map(|part| format!("\"{}\" ", part.escape_ascii()));
    let servers = (0..90).map(|n| format!("*.many MX 10 h{n}.large\n"));
    format!(
        "macros TXT {}\n*.large TXT {}\n*.many TXT \"v=spf1 mx mx mx ptr -all\"\n{}",
        strings.collect::<String>(),
        "x ".repeat(30_000),
        servers.collect::<String>()
    )
}

/// The body of a message that ClamAV rejects, with its header.
fn malware() -> String {
    format!(
        "MIME-Version: 1.0\r\nContent-Type: application/octet-stream\r\n\
         Content-Transfer-Encoding: base64\r\n\r\n{EICAR}\r\n"
    )
}

/// Repeat an attack at least once, and until `stop`. Returns the number of messages.
fn repeat(node: &Node, (name, message): Attack, stop: &AtomicBool) -> usize {
    let mut count = 0;
    while count == 0 || !stop.load(Ordering::Relaxed) {
        let (sender, header) = message(count);
        let text = malware().replacen("\r\n\r\n", &format!("\r\n{header}\r\n"), 1);
        let mut client = client_from(node, "127.0.0.66");
        let reply = client.deliver(&sender, &["joe@bolt.test"], text.as_bytes());
        // A long name begins the body, which then is no longer the malware in Base64.
        assert!(reply.code >= 400 || name == "a long name", "{name}: {reply:?}");
        count += 1;
    }
    count
}

/// Sets the flag when it is dropped, also after a failed assertion.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Send good mail and malware for a while. Returns how long each good message took.
fn send_honestly(node: &Node, lasting: Duration) -> Vec<Duration> {
    let (start, mut times) = (Instant::now(), Vec::new());
    let send = |text: &str| {
        let text = format!("From: jane@good.test\r\nSubject: x\r\n{text}");
        node.client().deliver("jane@good.test", &["info@acme.test"], text.as_bytes())
    };
    while times.len() < 3 || start.elapsed() < lasting {
        let sent = Instant::now();
        let reply = send("\r\nhello\r\n");
        assert_eq!(reply.code, 250, "{reply:?}");
        times.push(sent.elapsed());
        let reply = send(&malware());
        assert!(reply.code == 550 && reply.line().contains("infected"), "{reply:?}");
    }
    times
}

#[test]
fn attacks_on_checks_and_filters_do_not_affect_the_mail_of_others() {
    let good = "@ TXT \"v=spf1 ip4:127.0.0.1 -all\"\n_dmarc TXT \"v=DMARC1; p=reject\"";
    let zones = [("good.test", good), ("evil.test", &evil_zone()), ("test", "")];
    let (dns, folder) = (NameServer::start(Software::Bind, &zones), scratch());
    let clamav = ClamAv::start(folder.path());
    let rspamd = is_long_run().then(|| Rspamd::start(folder.path()));
    // Other tests keep the machine busy.
    let limits = vec![("authentication_timeout", "\"20s\"".to_owned())];
    let mut node = Node::with(&Setup { dns: Some(dns.address()), limits, ..Setup::default() });
    let (acme, bolt) = (Sink::start(), Sink::start());
    node.serve("acme.test", &acme.route());
    node.serve("bolt.test", &bolt.route());
    node.admin(&["settings", "set", "filter.timeout", "25s"]);
    node.admin(&["settings", "set", "filter.milters", &clamav.milter.to_string()]);
    if let Some(rspamd) = &rspamd {
        node.admin(&["settings", "set", "filter.rspamd", &rspamd.url()]);
        node.admin(&["domain", "set", "acme.test", "--filter", "tag"]);
    }

    let (stop, lasting) = (AtomicBool::new(false), if is_long_run() { 60 } else { 5 });
    let (mut times, counts) = scope(|scope| {
        let (node, stop) = (&node, &stop);
        let attackers = ATTACKS.map(|attack| scope.spawn(move || repeat(node, attack, stop)));
        let stopper = Stop(stop);
        let times = send_honestly(node, Duration::from_secs(lasting));
        drop(stopper);
        (times, attackers.map(|attacker| attacker.join().unwrap()))
    });

    eventually("all honest mail", SOON, || acme.count() == times.len());
    acme.each(|received| {
        let text = String::from_utf8_lossy(&received.text);
        assert!(text.contains("dmarc=pass") && !text.contains("Unknown"), "{text}");
    });
    let peak = node.process().peak_bytes();
    assert!(peak < RESIDENT_BYTES_MAX, "{peak}");
    times.sort_unstable();
    let (count, median, longest) = (times.len(), times[times.len() / 2], times[times.len() - 1]);
    println!("attacks: {counts:?}; peak: {} MiB", peak >> 20);
    println!("honest messages: {count}, median {median:?}, longest {longest:?}");
}
