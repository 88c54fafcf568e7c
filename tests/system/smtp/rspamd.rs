//! The same mail goes through Postfix and through a node, with the same Rspamd and ClamAV.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;

use super::filters::EICAR;
use crate::support::dns::{NameServer, Software};
use crate::support::filters::{ClamAv, GTUBE, Rspamd, SPAM};
use crate::support::fixtures::load_balancer::{BALANCER, open};
use crate::support::node::{Node, Setup};
use crate::support::postfix::Postfix;
use crate::support::sink::Sink;
use crate::support::smtp::stuffed;
use crate::support::{SOON, await_listening, eventually, free_address, scratch};

/// The only symbol by which scores may differ. Rspamd gives it for a sender's `X-Spam-Flag`. We
/// remove that field on arrival, because customers would take it for ours.
const UPSTREAM_MARK: &str = "SPAM_FLAG";
const SENDERS: [&str; 6] = [
    "ann@good.test",
    "ann@forged.test",
    "",
    "a..nn@good.test",
    "jürgen@good.test",
    "a@bücher.test",
];
const ZONE: &str = "good TXT \"v=spf1 +all\"\ngood A 203.0.113.5\nforged A 192.0.2.1\n\
    forged TXT \"v=spf1 -all\"\n_dmarc.forged TXT \"v=DMARC1; p=quarantine\"";
const RULES: &str = "rspamd_config:register_symbol{name = 'CLEAN', type = 'postfilter', \
    callback = function(task) local text = tostring(task:get_content()) \
    if text:find('dangerous') then task:set_message((text:gsub('dangerous', 'removed'))) end end}";

fn attachment(base64: &str) -> String {
    format!(
        "Content-Type: multipart/mixed; boundary=b\n\n--b\n\nSee the file.\n--b\n\
         Content-Type: application/octet-stream\nContent-Disposition: attachment; filename=a.bin\n\
         Content-Transfer-Encoding: base64\n\n{base64}\n--b--"
    )
}

/// The rest of the header, and the body.
fn contents() -> Vec<String> {
    let plain = |text: &str| format!("Content-Type: text/plain; charset=utf-8\n\n{text}");
    let links: String = (0..300).map(|n| format!("http://shop{n}.test/a\n")).collect();
    vec![
        plain("See you on Monday."),
        plain(".\n..Grüße \n\nFrom here"),
        plain(&links),
        plain(&format!("This is {SPAM}.")),
        plain(GTUBE),
        plain("A dangerous word.\n.and more"),
        plain(&"One of many dangerous lines of a long letter.\n".repeat(12_000)),
        "Content-Type: text/html\n\n<a href='http://a.test'>http://bank.test</a>".to_owned(),
        attachment("aGVsbG8gdGhlcmU="),
        attachment(EICAR),
        format!("Received: from a (a [192.0.2.7]) by b with ESMTP\n{}", plain("Forwarded.")),
        format!("X-Spam-Flag: YES\n{}", plain(SPAM)),
        format!("X-Force: accept\n{}", plain(&format!("This is {SPAM}."))),
        format!("X-Force: reject\n{}", plain("Harmless.")),
        format!("X-Force: defer\n{}", plain("Harmless.")),
    ]
}

/// Rspamd with ClamAV and forced actions. Returns the address of its milter, too.
fn start_rspamd(folder: &Path, clamav: &ClamAv, dns: &NameServer) -> (Rspamd, SocketAddr) {
    let (milter, own) = (free_address(), folder.join("rspamd"));
    let actions = [("accept", "no action"), ("reject", "reject"), ("defer", "soft reject")];
    let each = |line: &dyn Fn(&str, &str) -> String| -> String {
        actions.iter().map(|(word, action)| line(word, action)).collect()
    };
    let maps = each(&|word, _| {
        format!("X_{word} {{ type = header; header = X-Force; map = ['{word}']; score = 0; }}\n")
    });
    let forced = each(&|word, action| {
        format!("{word} {{ action = '{action}'; expression = 'X_{word}'; }}\n")
    });
    // We ask for all checks, so that no high score hides a virus. Postfix cannot ask for that.
    let options = format!(
        "check_all_filters = true; disable_hyperscan = true; url_tld = '{}/suffixes';\n\
         task_timeout = 60s; dns {{ nameserver = ['{}']; }}",
        own.display(),
        dns.address()
    );
    let second_worker = format!(
        "worker 'rspamd_proxy' {{ bind_socket = '{milter}'; milter = yes; count = 1;\n\
         upstream 'local' {{ default = yes; self_scan = yes; }} }}"
    );
    let scanner = format!("clamav {{ servers = '{}'; action = reject; }}", clamav.socket.display());
    let mut files = vec![
        ("../rspamd.local.lua", RULES.to_owned()),
        ("../rspamd.conf.local", second_worker.replace('\'', "\"")),
        ("options.inc", options),
        ("antivirus.conf", scanner),
        ("multimap.conf", maps),
        ("force_actions.conf", format!("rules {{ {forced} }}")),
    ];
    let remote = ["rbl.conf", "asn.conf", "fuzzy_check.conf", "phishing.conf"];
    files.extend(remote.map(|name| (name, "enabled = false;".to_owned())));
    let files: Vec<_> = files.iter().map(|(name, text)| (*name, text.as_str())).collect();
    let rspamd = Rspamd::with(folder, &files);
    await_listening(milter);
    (rspamd, milter)
}

/// What has become of a message.
#[derive(Debug, PartialEq)]
struct Fate {
    reply_class: u16,
    is_marked: bool,
    body: String,
    /// The symbols that have a score, from the log of Rspamd.
    symbols: BTreeMap<String, String>,
}

struct Lab<'a> {
    sink: &'a Sink,
    log: &'a Path,
    sent: usize,
}

impl Lab<'_> {
    fn send(&mut self, relay: SocketAddr, sender: &str, content: &str) -> Fate {
        self.sent += 1;
        let (id, count) = (format!("{}@good.test", self.sent), self.sink.count());
        let author = if sender.contains("forged") { sender } else { "ann@good.test" };
        let date = jiff::Timestamp::now().strftime("%a, %d %b %Y %T +0000");
        let text = format!(
            "From: Ann <{author}>\nTo: <jane@acme.test>\nDate: {date}\nMessage-ID: <{id}>\n\
             Subject: Hello\nMIME-Version: 1.0\n{content}\n"
        );
        let mut client = open(BALANCER, relay, b"PROXY TCP4 203.0.113.5 192.0.2.25 4000 25\r\n");
        assert_eq!(client.reply().code, 220);
        let utf8 = if sender.is_ascii() { "" } else { " SMTPUTF8" };
        let mail = format!("MAIL FROM:<{sender}>{utf8}");
        for line in ["EHLO good.test", &mail, "RCPT TO:<jane@acme.test>", "DATA"] {
            assert!(client.command(line).code < 400, "{line}");
        }
        client.send(&stuffed(text.replace('\n', "\r\n").as_bytes()));
        let reply_class = client.command(".").code / 100;
        let arrived = (reply_class == 2).then(|| self.sink.await_count(count + 1, SOON).pop());
        let text = String::from_utf8(arrived.flatten().map_or(Vec::new(), |it| it.text)).unwrap();
        let (header, body) = text.split_once("\r\n\r\n").unwrap_or_default();
        let marks = ["\nX-Spam: Yes", "\nX-Spam-Status: Yes, score="];
        let is_marked = marks.iter().any(|mark| header.contains(mark));
        Fate { reply_class, is_marked, body: body.to_owned(), symbols: self.symbols(&id) }
    }

    fn symbols(&self, id: &str) -> BTreeMap<String, String> {
        let find = || {
            let log = String::from_utf8_lossy(&std::fs::read(self.log).unwrap()).into_owned();
            let line = log.lines().rfind(|line| line.contains(&format!("log: id: <{id}>")))?;
            Some(line.split_once("] [")?.1.to_owned())
        };
        eventually("the log of Rspamd", SOON, || find().is_some());
        let line = find().unwrap();
        let symbols = line.split("},").filter_map(|one| one.split_once("){")?.0.split_once('('));
        let scored = symbols.filter(|(_, score)| score.parse() != Ok(0.0));
        scored.map(|(name, score)| (name.to_owned(), score.to_owned())).collect()
    }
}

#[test]
fn verdicts_bodies_and_scores_are_those_that_postfix_gets() {
    let (folder, sink) = (scratch(), Sink::start());
    let dns = NameServer::start(Software::Bind, &[("test", ZONE)]);
    let mut clamav = ClamAv::start(folder.path());
    let (rspamd, milter) = start_rspamd(folder.path(), &clamav, &dns);
    let more = format!("smtpd_milters = inet:{milter}\nsmtpd_upstream_proxy_protocol = haproxy\n");
    let postfix = Postfix::that_passes_on("acme.test", sink.address(), &more);
    let (milter, url) = (milter.to_string(), rspamd.url());
    let nodes = [("filter.rspamd", &url), ("filter.milters", &milter)].map(|(setting, value)| {
        let setup = Setup { proxies: vec![BALANCER], dns: Some(dns.address()), ..Setup::default() };
        let node = Node::with(&setup);
        node.serve("acme.test", &sink.route());
        node.admin(&["settings", "set", setting, value]);
        node
    });
    let log = folder.path().join("rspamd/rspamd.log");
    let (mut lab, mut verdicts) = (Lab { sink: &sink, log: &log, sent: 0 }, BTreeMap::new());
    let mut differences = Vec::new();
    for (sender, content) in
        SENDERS.iter().flat_map(|it| contents().into_iter().map(move |c| (it, c)))
    {
        let mut expected = lab.send(postfix.address(), sender, &content);
        *verdicts.entry((expected.reply_class, expected.is_marked)).or_insert(0) += 1;
        let mark = expected.symbols.remove(UPSTREAM_MARK);
        assert_eq!(mark.is_some(), content.starts_with("X-Spam-Flag"), "{content:.90}");
        for node in &nodes {
            let found = lab.send(node.smtp(), sender, &content);
            assert!(!found.body.contains("dangerous"), "{sender}");
            if found != expected {
                differences.push(format!("{sender} {content:.90}\n{expected:.60?}\n{found:.60?}"));
            }
        }
    }
    println!("messages by the class of the reply and the mark: {verdicts:?}");
    assert!(differences.is_empty(), "{}", differences.join("\n\n"));
    assert_eq!(verdicts.len(), 4, "clean, marked, deferred and rejected mail");

    // A rule lifts the score, but not the scanner, even while that is down.
    nodes[0].admin(&["sender", "allow", "203.0.113.5"]);
    let mut class = |content: &str| lab.send(nodes[0].smtp(), SENDERS[0], content).reply_class;
    let virus = attachment(EICAR).replace("the file", SPAM);
    assert_eq!([class(&format!("\n{SPAM}")), class(&virus)], [2, 5]);
    clamav.stop_scanner();
    assert_eq!(class(&virus), 4);
}
