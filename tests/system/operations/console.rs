//! The web console in Chromium.

use crate::support::browser::{Browser, SCREENS, inspect, picture};
use crate::support::fleet::Fleet;
use crate::support::node::Node;
use crate::support::sink::{Action, Sink, Step};
use crate::support::{SOON, eventually};

fn deliver(node: &Node, to: &str) -> u16 {
    let text = b"From: Carol <carol@partner.test>\r\nSubject: x\r\n\r\nhello\r\n";
    node.client().deliver("carol@partner.test", &[to], text).code
}

#[test]
fn a_support_person_with_only_a_browser_answers_callers() {
    let server = Sink::scripted(|step| match step {
        Step::Rcpt(to) if to.contains("jane") || to.contains("newhire") => {
            Action::Reply("550 5.1.1 no such user".into())
        }
        _ => Action::Default,
    });
    let fleet = Fleet::start(2);
    let [one, two] = &fleet.nodes[..] else { panic!("two nodes") };
    one.admin(&["settings", "set", "blacklist.threshold", "1"]);
    one.serve("acme.test", &server.route());
    eventually("the domain", SOON, || deliver(two, "info@acme.test") == 250);
    for to in ["jane@acme.test", "newhire@acme.test"] {
        assert_eq!(deliver(two, to), 250);
        eventually("the recipient is blocked", SOON, || deliver(two, to) != 250);
    }
    one.admin(&["operator", "add", "sue", "--role", "support"]);
    let link = || one.json(&["operator", "link", "sue"])["link"].as_str().unwrap().to_owned();

    // The other host's console has the same mail and operators.
    for screen in SCREENS {
        let browser = Browser::open(*screen);
        let url = |path: &str| format!("http://{}{path}", one.console());
        browser.go(&url(&link()));
        assert_eq!(browser.address(), url("/"));
        browser.click("header a[href='/mail']");
        browser.fill("#from", "carol@");
        browser.fill("#to", "info@acme.test");
        browser.fill("#since", "since yesterday");
        browser.click("form.search button");
        assert!(browser.text("main").contains("250"), "{}", browser.text("main"));
        inspect(&browser);
        picture(&browser, *screen, "console-mail");
        browser.click("main table a[href^='/mail/']");
        let history = browser.text("main");
        assert!(history.contains("mx2 delivered it to") && history.contains("\n250 "));
        inspect(&browser);

        browser.go(&url("/?to=jane@acme.test&since=today"));
        assert!(browser.text("main table").contains("rejected"));
        browser.go(&url("/blacklist?find=JANE"));
        assert!(!browser.text("main table").contains("newhire"));
        browser.click("main a[href^='/recipients?']");
        let why = browser.text("main");
        assert!(why.contains("is rejected") && why.contains("no such user"), "{why}");
        inspect(&browser);
        picture(&browser, *screen, "console-recipient");

        browser.go(&url("/customers"));
        inspect(&browser);
        browser.fill("#find", "acme.test");
        browser.click("main form button");
        let customer = browser.text("main");
        assert!(customer.contains(&server.route()) && customer.contains("Traffic"), "{customer}");
        inspect(&browser);
        picture(&browser, *screen, "console-customer");
        for path in ["/", "/queue", "/hosts", "/hosts/mx2"] {
            browser.go(&url(path));
            inspect(&browser);
        }
        browser.go(&url("/mail/bogus"));
        assert!(browser.text("main").contains("“bogus” is not a queue ID"));
    }
    let browser = Browser::open(SCREENS[1]);
    browser.go(&format!("http://{}{}", one.console(), link()));
    browser.go(&format!("http://{}/recipients?address=newhire@acme.test", one.console()));
    frees_the_recipient_and_its_mail(&browser);
    let audit = one.admin(&["cluster", "audit"]);
    assert!(audit.contains("sue at mx1 (console)"), "{audit}");

    one.admin(&["operator", "remove", "sue"]);
    browser.go(&format!("http://{}/queue", one.console()));
    assert!(browser.text("main").contains("Please log in"));
}

fn frees_the_recipient_and_its_mail(browser: &Browser) {
    browser.click("button[value=unblock]");
    assert!(browser.text("main").contains("Mail to this recipient is accepted"));
    browser.click("a[href^='/mail/failures?to=newhire']");
    browser.click("button[name=id]");
    assert!(browser.text("main").contains("1 message was queued again as "));
}
