//! The content of the pages, and that text is escaped.

use std::sync::Arc;
use std::time::Duration;

use mxfleet_admin::backend::CopyStatus;
use mxfleet_base::testing::new_host;
use mxfleet_cluster::{Cluster, Member, MemberRole, MemberState};
use mxfleet_state::hosts::ClusterCommand;
use mxfleet_state::notices::NoticeCommand;
use mxfleet_state::settings::SettingCommand;
use mxfleet_state::{Command, Request, State};
use mxfleet_util::duration::{HOUR, MILLISECOND, MINUTE, SECOND};
use mxfleet_util::{UnixTime, random_id};

use super::board::{Snapshot, StatusBoard};
use super::{api, badge, feed, history, home};
use crate::components::Level;

const NOW: UnixTime = UnixTime::from_ms(1_272_463_200_000); // 28 April 2010, 14:00 UTC
const HOSTILE: &str = "<script>alert(1)</script> \"'& \u{ffff}";

/// A fleet of one host after these commands, an hour ago.
async fn state(commands: Vec<Command>) -> Arc<State> {
    let cluster = Cluster::detached();
    let host = new_host(1);
    for command in
        [Command::Cluster(ClusterCommand::Bootstrap { host, seed: 1 })].into_iter().chain(commands)
    {
        let request = Request::new(random_id(), "test", NOW - HOUR, command);
        cluster.propose(request).await.unwrap().unwrap();
    }
    cluster.view()
}

fn open(title: &str, starts_at: Option<UnixTime>, ends_at: Option<UnixTime>) -> Command {
    let (title, text) =
        (title.to_owned(), format!("About it.\n\n{HOSTILE}").replace('\u{ffff}', ""));
    let component = Some("mx1".to_owned());
    Command::Notice(NoticeCommand::Open {
        title,
        text,
        component,
        starts_at,
        ends_at,
        information: false,
    })
}

fn board(state: Arc<State>, up: MemberState, agreed_ago: Option<Duration>) -> StatusBoard {
    let members = state.hosts().iter().map(|host| Member {
        name: host.name.clone(),
        id: host.id,
        address: host.address.clone(),
        role: MemberRole::Voter,
        state: up,
        lag_entries: None,
        last_contact_seconds: None,
        version: host.version.clone(),
        protocol_version: Some(host.protocol_version),
    });
    let (members, from) = (members.collect(), "mx1".to_owned());
    let copies = CopyStatus::default();
    StatusBoard::new(Snapshot {
        members,
        health: Default::default(),
        copies,
        from,
        agreed_ago,
        now: NOW,
        state: state.into(),
    })
}

/// Level, sentence, and the condition of the host.
fn summary(board: &StatusBoard) -> (Level, &str, &str) {
    (board.level, &board.sentence, board.servers[0].condition)
}

#[tokio::test]
async fn the_worst_problem_is_the_summary() {
    let (past, soon) = (NOW - HOUR / 2, NOW + HOUR);
    let good = board(state(vec![]).await, MemberState::Up, Some(Duration::ZERO));
    assert_eq!(summary(&good), (Level::Good, "All servers accept mail", "Accepts mail"));
    let planned = open("mx1 moves", Some(soon), None);
    let ahead = board(state(vec![planned.clone()]).await, MemberState::Up, Some(Duration::ZERO));
    assert_eq!(summary(&ahead), summary(&good));
    assert_eq!(ahead.planned().len(), 1);
    let running = open("mx1 moves", Some(past), Some(soon));
    let outage = board(state(vec![running.clone()]).await, MemberState::Up, Some(Duration::ZERO));
    assert_eq!(summary(&outage), (Level::Planned, "mx1 moves", "Planned work"));
    let down = board(state(vec![]).await, MemberState::Down, Some(Duration::ZERO));
    assert_eq!(summary(&down), (Level::Reduced, "mx1 is not responding", "Not responding"));
    let during = board(state(vec![running.clone()]).await, MemberState::Down, Some(Duration::ZERO));
    assert_eq!(summary(&during), summary(&outage));
    let unheard = board(state(vec![]).await, MemberState::Unknown, Some(5 * SECOND));
    let words = "The state of some servers is unknown";
    assert_eq!(summary(&unheard), (Level::Reduced, words, "Unknown"));
    let issue = board(
        state(vec![running, open("Mail is late", None, None)]).await,
        MemberState::Down,
        None,
    );
    assert_eq!(summary(&issue), (Level::Issue, "Mail is late", "Has an issue"));
}

#[tokio::test]
async fn the_first_sentence_is_about_the_mail() {
    let work = open("mx1 moves", Some(NOW - MILLISECOND), None);
    for (commands, up, agreed_ago, answer) in [
        (vec![], MemberState::Up, Duration::ZERO, "Mail is flowing normally"),
        (vec![work.clone()], MemberState::Up, Duration::ZERO, "Your mail is not affected"),
        // There is no other server.
        (vec![work], MemberState::Down, Duration::ZERO, "Your mail may be delayed"),
        (
            vec![open("Slow", None, None)],
            MemberState::Up,
            Duration::ZERO,
            "Your mail may be delayed",
        ),
        (vec![], MemberState::Up, HOUR, "Your mail may be delayed"),
    ] {
        assert_eq!(board(state(commands).await, up, Some(agreed_ago)).headline(), answer);
    }
}

#[tokio::test]
async fn messages_without_a_copy_are_shown() {
    let mut snapshot = board(state(vec![]).await, MemberState::Up, Some(Duration::ZERO)).snapshot;
    snapshot.copies.without_copy.insert(1, 7);
    let board = StatusBoard::new(snapshot);
    assert!(home::render(&board).into_string().contains("without a copy on another server: 7"));
    assert!(api::render(&board).contains("\"messages_without_copy\":7"));
}

#[tokio::test]
async fn an_outdated_state_is_marked() {
    let state = state(vec![]).await;
    let page = |agreed_ago| {
        let board = board(Arc::clone(&state), MemberState::Unknown, agreed_ago);
        home::render(&board).into_string()
    };
    assert!(!page(Some(59 * SECOND)).contains("last updated"));
    assert!(page(Some(12 * MINUTE)).contains("<strong>last updated 12 minutes ago</strong>"));
    assert!(page(None).contains("last updated before this server was started"));
}

#[tokio::test]
async fn texts_of_operators_are_escaped_on_every_page() {
    let title = HOSTILE.to_owned();
    let update = Command::Notice(NoticeCommand::Update {
        id: 1,
        text: HOSTILE.to_owned(),
        starts_at: None,
        ends_at: None,
    });
    let name = "site.title".to_owned();
    let set = Command::Setting(SettingCommand::Set {
        name,
        value: Some("<b>\"Relay\" & co</b>".to_owned()),
    });
    let board = board(
        state(vec![open(&title, None, None), update, set]).await,
        MemberState::Up,
        Some(Duration::ZERO),
    );
    let row = board.open_disruptions().next().unwrap();
    let pages = [
        home::render(&board).into_string(),
        history::render(&board, None).into_string(),
        history::notice(&board, row).into_string(),
        feed::render(&board),
        badge::render(&board),
    ];
    for page in &pages {
        let page = page.replacen("<script defer src=\"/page.js?", "", 1);
        assert!(!page.contains("<script") && !page.contains("<b>"), "{page}");
        assert!(page.contains("&lt;b&gt;"), "{page}");
    }
    assert!(!feed::render(&board).contains('\u{ffff}'));
    let json: serde_json::Value = serde_json::from_str(&api::render(&board)).unwrap();
    assert_eq!(json["open"][0]["title"], title.as_str());
    assert_eq!(
        (&json["status"], &json["service"]),
        (&"issue".into(), &"<b>\"Relay\" & co</b>".into())
    );
}

#[tokio::test]
async fn history_has_every_notice_on_some_page() {
    let commands = (0..120).map(|n| open(&format!("notice {n}"), None, None)).collect();
    let board = board(state(commands).await, MemberState::Up, Some(Duration::ZERO));
    let mut titles = 0;
    let mut before = None;
    loop {
        let page = history::render(&board, before).into_string();
        titles += page.matches("href=\"/notice/").count();
        let Some((_, next)) = page.split_once("/history?before=") else { break };
        before = next.split('"').next().map(|id| id.parse().unwrap());
    }
    assert_eq!(titles, 120);
}

#[tokio::test]
async fn information_is_shown_and_leaves_the_status_green() {
    for component in [None, Some("mx1".to_owned())] {
        let (title, text) = ("New blacklist".to_owned(), "Less junk.".to_owned());
        let notice = NoticeCommand::Open {
            title,
            text,
            component,
            starts_at: None,
            ends_at: None,
            information: true,
        };
        let board = board(state(vec![notice.into()]).await, MemberState::Up, Some(Duration::ZERO));
        assert_eq!(summary(&board), (Level::Good, "All servers accept mail", "Accepts mail"));
        let page = home::render(&board).0;
        assert!(page.contains("Mail is flowing normally") && page.contains("Less junk."), "{page}");
    }
}

#[tokio::test]
async fn support_names_only_addresses_that_somebody_reads() {
    let mut commands = Vec::new();
    for (name, value, expected) in [
        ("service.domain", "relay.test", &[][..]),
        ("service.address", "desk@else.test", &["desk@else.test", "desk@else.test"]),
        ("service.operators", "ops@else.test", &["trouble@relay.test", "support@relay.test"]),
    ] {
        let (name, value) = (name.to_owned(), Some(value.to_owned()));
        commands.push(SettingCommand::Set { name, value }.into());
        let page = super::support::render("Relay", &state(commands.clone()).await.into()).0;
        let links = page.split("mailto:").skip(1).filter_map(|rest| rest.split('"').next());
        assert_eq!(links.collect::<Vec<_>>(), expected);
        assert!(page.contains("10 times within 5 days"), "{page}");
    }
}
