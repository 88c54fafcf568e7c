//! The status page for people, browsers and programs.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::support::browser::{Browser, SCREENS, inspect, picture};
use crate::support::fixtures::status_page::await_words;
use crate::support::fleet::{Fleet, on_loopback};
use crate::support::node::{Node, http_get};
use crate::support::process::output;
use crate::support::{SOON, next_year};

const HOSTILE: &str = "<img src=x onerror=alert(1)> & <script>alert(2)</script>";

/// Notices of all kinds.
fn open_notices(node: &Node) {
    let open = |words: &[&str]| node.admin(&[&["notice", "open"], words].concat());
    open(&["--title", "Mail was late this morning", "--text", "A disk of mx1 was full."]);
    node.admin(&["notice", "resolve", "1", "--text", "There is room again."]);
    let text = "Some mail for mx1 waits up to ten minutes.\n\nNothing is lost.";
    open(&["--title", "Mail through mx1 is slow", "--text", text, "--component", "mx1"]);
    node.admin(&["notice", "update", "2", "--text", HOSTILE]);
    let [starts, ends] = ["14", "16"].map(|hour| format!("{}-04-28T{hour}:00:00Z", next_year()));
    let words = ["--title", "mx1 moves to another rack", "--text", "Other servers take its mail."];
    open(&[&words[..], &["--starts", &starts, "--ends", &ends, "--component", "mx1"]].concat());
}

#[test]
fn the_status_page_works_in_a_browser_in_all_screen_sizes_and_color_schemes() {
    let fleet = Fleet::with(&["mx1", "mx2"].map(on_loopback));
    open_notices(&fleet.nodes[0]);
    // Any node shows it.
    let server = fleet.nodes[1].http();
    await_words(server, "/", "mx1 moves to another rack");
    for screen in SCREENS {
        let browser = Browser::open(*screen);
        browser.go(&format!("http://{server}/"));
        assert_eq!(browser.title(), "Mail through mx1 is slow – Mail relay");
        assert_eq!(browser.text("h1"), "Your mail may be delayed");
        assert_eq!(browser.text(".summary"), "Mail through mx1 is slow");
        assert!(browser.text("#now ~ article").contains(HOSTILE));
        let planned = browser.text("section[aria-labelledby=planned] article");
        let when = format!("Apr 28, {} at ", next_year());
        assert!(planned.contains(&when), "{planned}");
        let server_at =
            |place: usize| browser.text(&format!(".components > li:nth-child({place})"));
        assert!(server_at(2).contains("Has an issue") && server_at(3).contains("Accepts mail"));
        assert_eq!(browser.count(".uptime rect"), 3 * 90);
        let paper = browser.style("body", "background-color");
        assert_eq!(paper.starts_with("rgba(246,"), !screen.dark, "{paper}");
        inspect(&browser);
        picture(&browser, *screen, "home");
        browser.click(".notice h3 a");
        assert_eq!(browser.text("h1"), "Mail through mx1 is slow");
        inspect(&browser);
        picture(&browser, *screen, "notice");
        browser.click("nav a[href='/history']");
        assert!(browser.text("main").contains("Mail was late this morning"));
        inspect(&browser);
        picture(&browser, *screen, "history");
        browser.go(&format!("http://{server}/nothing"));
        assert_eq!(browser.text("h1"), "Page not found.");
        // The browser itself complains of a 404.
        browser.complaints();
        inspect(&browser);
    }
    let browser = Browser::without_scripts(SCREENS[0]);
    browser.go(&format!("http://{server}/"));
    let page = browser.text("main");
    assert!(page.contains("Mail through mx1 is slow") && page.contains("Planned work"), "{page}");
}

#[test]
fn programs_get_the_same_as_json_and_atom() {
    let node = Node::start();
    node.admin(&["settings", "set", "site.title", "Example & sons"]);
    node.admin(&["settings", "set", "site.url", "https://status.relay.example"]);
    open_notices(&node);
    let json = await_words(node.http(), "/api/v1/status", "another rack");
    let json: Value = serde_json::from_str(&json).unwrap();
    assert_eq!((&json["status"], &json["service"]), (&"issue".into(), &"Example & sons".into()));
    assert_eq!(json["open"][0]["updates"][0]["text"], HOSTILE);
    let starts = format!("{}-04-28T14:00:00Z", next_year());
    assert_eq!(json["planned"][0]["starts"], starts.as_str());
    assert_eq!(json["servers"][0]["condition"], "Has an issue");
    let feed = http_get(node.http(), "/feed.atom").unwrap().1;
    let file = node.folder().join("feed.atom");
    std::fs::write(&file, feed).unwrap();
    let read = "import sys, xml.etree.ElementTree as tree\n\
        atom = '{http://www.w3.org/2005/Atom}'\n\
        feed = tree.parse(sys.argv[1]).getroot()\n\
        print(feed.find(atom + 'title').text)\n\
        for entry in feed.findall(atom + 'entry'):\n    \
            print(entry.find(atom + 'title').text, entry.find(atom + 'link').get('href'),\n        \
                len(entry.find(atom + 'id').text) > 5, len(entry.find(atom + 'updated').text))\n";
    let read = output("python3", &["-c", read, file.to_str().unwrap()]);
    let at = "https://status.relay.example/notice";
    let entry = |title: &str, id: u64| format!("{title} {at}/{id} True 20\n");
    let wanted = ["Example & sons: notices\n".to_owned()].into_iter().chain([
        entry("mx1 moves to another rack", 3),
        entry("Mail through mx1 is slow", 2),
        entry("Mail was late this morning", 1),
        "Addresses that your mail server must accept mail from \
         https://status.relay.example/help/delivery True 20\n"
            .to_owned(),
    ]);
    assert_eq!(read, wanted.collect::<String>());
    let badge = http_get(node.http(), "/badge.svg").unwrap().1;
    assert!(badge.contains("Example &amp; sons: issue"), "{badge}");
}

/// A connection that asks for the first page again and again.
struct Reader(BufReader<TcpStream>);

impl Reader {
    fn connect(server: SocketAddr) -> Self {
        let stream = TcpStream::connect(server).unwrap();
        stream.set_read_timeout(Some(SOON)).unwrap();
        Self(BufReader::new(stream))
    }

    /// The page; any status but 200 fails the test.
    fn read(&mut self) -> String {
        self.0.get_mut().write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
        let (mut bytes, mut line) = (0, String::new());
        self.0.read_line(&mut line).unwrap();
        assert!(line.starts_with("HTTP/1.1 200 "), "{line}");
        while line != "\r\n" {
            line.clear();
            self.0.read_line(&mut line).unwrap();
            if let Some(length) = line.to_lowercase().strip_prefix("content-length: ") {
                bytes = length.trim().parse().unwrap();
            }
        }
        let mut page = vec![0; bytes];
        self.0.read_exact(&mut page).unwrap();
        String::from_utf8(page).unwrap()
    }
}

#[test]
fn an_isolated_node_serves_the_page_and_shows_its_age() {
    let mut fleet = Fleet::start(3);
    fleet.nodes[0].admin(&["notice", "open", "--title", "A cable is cut", "--text", "Of two."]);
    let server = fleet.nodes[2].http();
    await_words(server, "/", "A cable is cut");
    fleet.nodes[0].kill();
    fleet.nodes[1].kill();
    let begun = Instant::now();
    let readers: Vec<_> = (0..10)
        .map(|_| {
            std::thread::spawn(move || {
                let mut reader = Reader::connect(server);
                for n in 0..1000 {
                    assert!(reader.read().contains("A cable is cut"));
                    // A hundred a second and reader, or as fast as it goes.
                    let due = Duration::from_millis(10 * n);
                    std::thread::sleep(due.saturating_sub(begun.elapsed()));
                }
            })
        })
        .collect();
    for reader in readers {
        reader.join().unwrap();
    }
    println!("10,000 pages in {:?}; ten seconds if it kept pace", begun.elapsed());
    let page = await_words(server, "/", "last updated");
    let has_age = page.contains("minute ago") || page.contains("minutes ago");
    assert!(has_age && page.contains("A cable is cut"), "{page}");
    assert!(page.contains("Unknown"), "{page}");
    let json = http_get(server, "/api/v1/status").unwrap().1;
    let json: Value = serde_json::from_str(&json).unwrap();
    assert!(json["agreed_ago_seconds"].as_u64().unwrap() >= 60, "{json}");
    assert!(fleet.nodes[2].is_ready());
}
