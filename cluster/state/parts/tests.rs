//! Snapshots with an unknown, repeated or missing table.

use super::*;

/// The parts of an empty state, table by table.
fn tables() -> Vec<Vec<Vec<u8>>> {
    let parts = State::default().parts();
    let tables = parts.chunk_by(|_, next| !codec::has_kind(Kind::SnapshotTable, next));
    tables.map(<[_]>::to_vec).collect()
}

/// The error with which both ways of reading refuse these tables.
fn refusal(tables: &[Vec<Vec<u8>>]) -> io::Error {
    let parts = || tables.concat().into_iter().map(Ok);
    let error = State::load(&mut parts()).unwrap_err();
    assert_eq!(State::check_parts(&mut parts()).unwrap_err().to_string(), error.to_string());
    assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    error
}

#[test]
fn each_table_has_a_number_of_its_own() {
    assert!(TABLES.is_sorted_by(|one, next| one.number < next.number));
}

#[test]
fn a_missing_or_repeated_table_is_refused_with_its_name() {
    for (at, table) in TABLES.iter().filter(|table| table.since == 0).enumerate() {
        let mut missing = tables();
        let removed = missing.remove(at);
        assert_eq!(refusal(&missing).to_string(), format!("table {} is missing", table.name));
        let repeated = [tables(), vec![removed]].concat();
        assert_eq!(refusal(&repeated).to_string(), format!("table {} is repeated", table.name));
        let mut cut = tables();
        cut[at].pop();
        assert!(refusal(&cut).to_string().starts_with(&format!("table {}: ", table.name)));
    }
}

#[test]
fn an_unknown_table_is_refused_with_its_number_as_newer_data() {
    let unknown = vec![codec::encode(Kind::SnapshotTable, &999_u16).unwrap()];
    let error = refusal(&[tables(), vec![unknown]].concat());
    assert!(error.to_string().ends_with("table 999 is unknown") && codec::is_newer(&error));
}
