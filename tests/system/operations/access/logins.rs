//! Login links, sessions and tokens: each works only as itself, and each ends.

use serde_json::json;

use super::{api, curl, log_in, operator, page, text};
use crate::support::browser::{Browser, SCREENS, inspect, picture};
use crate::support::fleet::Fleet;
use crate::support::node::Node;
use crate::support::{SOON, eventually};

#[test]
fn a_link_works_once_in_the_fleet_and_its_session_on_every_host() {
    let fleet = Fleet::start(3);
    let [one, two, three] = &fleet.nodes[..] else { panic!("three nodes") };
    let (token, link) = operator(one, "jane", "admin");
    let as_cookie = |secret: &str| format!("mxfleet_console={secret}");
    let as_token = |secret: &str| api(two, secret, "customer/list", &json!({})).status;
    let secret = link.strip_prefix("/login/").unwrap();
    assert_eq!((as_token(secret), page(two, &as_cookie(secret), "/").status), (401, 401));
    assert_eq!(page(two, &as_cookie(&token), "/").status, 401);
    assert_eq!(curl(two.console(), &format!("/login/{token}"), &[]).status, 401);

    let answers = std::thread::scope(|scope| {
        let (link, consoles) = (&link, [one, two, three].map(Node::console));
        let racers = consoles.map(|console| scope.spawn(move || curl(console, link, &[])));
        racers.map(|racer| racer.join().unwrap())
    });
    let cookies: Vec<_> = answers.iter().filter_map(|one| one.header("set-cookie")).collect();
    let [cookie] = cookies[..] else { panic!("not one session: {answers:?}") };
    assert!(cookie.contains("HttpOnly") && cookie.contains("SameSite=Lax"), "{cookie}");
    let cookie = cookie.split(';').next().unwrap();
    let secret = cookie.split_once('=').unwrap().1;
    assert_eq!(as_token(secret), 401);
    assert_eq!(curl(two.console(), &format!("/login/{secret}"), &[]).status, 401);

    let everywhere = |cookie: &str, status| {
        let has_it = |node| page(node, cookie, "/hosts").status == status;
        eventually(&format!("{status} on all hosts"), SOON, || fleet.nodes.iter().all(has_it));
    };
    let session = || log_in(three, &text(&two.json(&["operator", "link", "jane"]), "link"));
    let other = session();
    everywhere(cookie, 200);
    curl(three.console(), "/logout", &["-b", cookie, "-d", ""]);
    everywhere(cookie, 401);
    everywhere(&other, 200);
    one.admin(&["operator", "logout", "jane"]);
    everywhere(&other, 401);
    assert_eq!(as_token(&token), 200);

    let last = session();
    one.admin(&["operator", "remove", "jane"]);
    operator(one, "jane", "admin");
    everywhere(&last, 401);
}

#[test]
fn a_preview_does_not_use_up_a_link_for_the_browser() {
    // A link lasts only minutes, and a browser may have to wait for its turn.
    let browser = Browser::open(SCREENS[0]);
    let node = Node::start();
    let (_, link) = operator(&node, "jane", "support");
    for options in [
        &["--head"][..],
        &["-A", "Slackbot-LinkExpanding 1.0 (+https://api.slack.com/robots)"],
        &["-A", "WhatsApp/2.23.20.0"],
        &["-H", "Sec-Purpose: prefetch"],
    ] {
        let answer = curl(node.console(), &link, options);
        assert_eq!((answer.status, answer.header("set-cookie")), (200, None), "{options:?}");
    }
    let url = |path: &str| format!("http://{}{path}", node.console());
    browser.go(&format!("data:text/html,<a href='{}'>from webmail</a>", url(&link)));
    browser.click("a");
    inspect(&browser);
    picture(&browser, SCREENS[0], "console-login");
    browser.click("main button");
    assert_eq!(browser.address(), url("/"));
    browser.click("form[action='/logout'] button");
    browser.go(&url(&link));
    assert!(browser.text("h1").contains("used already"));
    let has = |audit: &str, what| {
        audit.lines().any(|line| line.contains("jane at") && line.contains(what))
    };
    eventually("the records", SOON, || {
        let audit = node.admin(&["cluster", "audit"]);
        has(&audit, "login") && has(&audit, "logout") && audit.contains("127.0.0.1")
    });
}

#[test]
fn links_sessions_and_tokens_expire() {
    let node = Node::start();
    let (_, link) = operator(&node, "jane", "support");
    node.admin(&["settings", "set", "console.session_lifetime", "1s"]);
    node.admin(&["settings", "set", "console.link_lifetime", "1s"]);
    let cookie = log_in(&node, &link);
    let link = text(&node.json(&["operator", "link", "jane"]), "link");
    let token = text(&node.json(&["operator", "token", "jane", "--expires", "5s"]), "token");
    eventually("the end of the token", SOON, || {
        api(&node, &token, "host/list", &json!({})).status == 401
    });
    assert_eq!(page(&node, &cookie, "/").status, 401);
    assert_eq!(curl(node.console(), &link, &[]).status, 401);
    assert!(node.admin(&["operator", "list"]).contains("expired"));
}

#[test]
fn a_token_shows_its_last_use_and_can_be_replaced() {
    let fleet = Fleet::start(3);
    let [one, two, _] = &fleet.nodes[..] else { panic!("three nodes") };
    let (old, link) = operator(one, "billing", "provisioning");
    let row = || one.json(&["operator", "list"])[0].clone();
    assert!(row()["expires"].is_string() && row()["last_used"].is_null(), "{}", row());
    let status = |token: &str| api(two, token, "customer/list", &json!({})).status;
    assert_eq!(status(&old), 200);
    eventually("the last use", SOON, || row()["last_used"].is_string());
    let index = || fleet.status(0)["applied_index"].as_u64().unwrap();
    let before = index();
    assert!((0..60).all(|_| status(&old) == 200));
    assert!(index() < before + 30, "calls that read make no entries in the log");

    let cookie = log_in(two, &link);
    let new = text(&one.json(&["operator", "token", "billing", "--expires", "never"]), "token");
    assert!(row()["expires"].is_null() && row()["last_used"].is_null(), "{}", row());
    assert_eq!((status(&new), status(&old)), (200, 401));
    assert_eq!((page(two, &cookie, "/").status, &row()["sessions"]), (200, &json!(1)));

    let brief = text(&one.json(&["operator", "token", "billing", "--expires", "2d"]), "token");
    let admin = log_in(two, &operator(one, "boss", "admin").1);
    let is_warned = |cookie| page(two, cookie, "/").body.contains("The API token of billing");
    assert!(!is_warned(&admin), "nobody uses it");
    assert_eq!(status(&brief), 200);
    eventually("a warning", SOON, || is_warned(&admin));
    assert!(!is_warned(&cookie), "only admins see operators");
}
