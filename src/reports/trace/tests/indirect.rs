//! Days without the tables for wildcards and aliases.

use rusqlite::OpenFlags;

use super::*;

#[test]
fn a_day_of_an_older_program_is_searched() {
    let world = World::new();
    let (id, _) = world.accept(1, "carol@partner.test", &["info@acme.test"]);
    assert!(world.trace.flush(Duration::from_secs(60)));
    let path = days::path(world.dir.path(), days::day_start(START_US));
    let db = connect(&path, OpenFlags::default()).unwrap();
    db.execute_batch("DROP TABLE indirect; DROP TABLE indirect_rejection").unwrap();
    let own = OwnDomain { name: "acme.test".to_owned(), since_us: 0, until_us: u64::MAX };
    let filter = Filter { to: text("info"), domains: Some(vec![own]), ..Filter::default() };
    assert_eq!(world.find(filter), [("info@acme.test".to_owned(), Outcome::Queued)]);
    assert_eq!(world.trace.history(id).unwrap().unwrap().recipients.len(), 1);
}
