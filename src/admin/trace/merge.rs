//! Combines the hosts' answers to a trace query into one result.

use std::cmp::Reverse;
use std::collections::HashMap;

use mxfleet_base::smtp::AddressSearch;
use mxfleet_fleet::peers::NodeAnswer;
use mxfleet_reports::trace::{CountedOnly, TraceRow, TraceStatus, portable_address};

use super::super::protocol::OnHost;
use super::absent::MissingRecords;
use super::{FleetTrace, Gap, TraceAnswer, TraceCall};

/// Merges the hosts' `replies` into one result with at most `limit` rows, which is at least 1.
pub(super) fn merge(
    replies: Vec<NodeAnswer<TraceAnswer>>,
    mut missing: MissingRecords,
    call: &TraceCall,
    limit: usize,
) -> FleetTrace {
    let mut fleet = FleetTrace::default();
    for NodeAnswer { node: host, answer } in replies {
        match answer {
            Ok(TraceAnswer::SearchResult(found)) => {
                let rows = found.rows.into_iter().map(|row| OnHost { host: host.clone(), row });
                fleet.rows.extend(rows);
                fleet.similar.extend(found.similar);
                fleet.counted_only = CountedOnly::join(fleet.counted_only, found.counted_only);
                missing
                    .gaps
                    .extend(found.dropped_us.iter().map(|period| Gap::dropped(&host, *period)));
                let problems = found.problems.iter().map(|problem| format!("{host}: {problem}"));
                fleet.problems.extend(problems);
                // A removed host may have the same name as a current member, so keep the earlier of
                // their first days.
                let first = fleet.first_days.entry(host).or_default();
                *first = first.take().into_iter().chain(found.first_day).min();
            }
            Ok(TraceAnswer::History(Some(message))) => {
                fleet.histories.push(OnHost { host, row: message });
            }
            Ok(TraceAnswer::History(None)) => {}
            Err(error) => fleet.problems.push(format!("{host} {error}")),
        }
    }
    fleet.first_day = fleet.first_days.values().flatten().min().cloned();
    fleet.histories.sort_by_key(|OnHost { host, row }| {
        let first_us = row.history.first_attempt_us();
        (row.accepted_by.as_ref() != Some(host), first_us.is_none(), first_us)
    });
    let from = call.from.as_deref().map(|text| AddressSearch::new(text, "").to_string());
    fleet.rows = dedup_newest_first(fleet.rows, from.as_deref());
    let is_lost = |found: &OnHost<TraceRow>| !found.row.status.is_final() && !found.row.is_queued;
    if !call.status.is_empty() {
        // Drop rows that are neither final nor queued: the message was finished on another host,
        // with a status that the search excludes.
        fleet.rows.retain(|found| !is_lost(found));
    }
    // A result that is cut at the limit covers only the time since its last row, so older gaps do
    // not concern it. Rows that may be of another sender come after all matches, whatever their time.
    let last =
        fleet.rows.get(limit - 1).filter(|last| !last.row.may_be_other_sender(from.as_deref()));
    let since_us = last.map_or(0, |last| last.row.at_us);
    missing.gaps.retain(|(gap, _)| gap.overlaps(since_us, None));
    fleet.counted_only = fleet.counted_only.filter(|period| period.until_us >= since_us);
    fleet.may_be_counted_only = fleet.counted_only.is_some();
    add_missing(&mut fleet, missing);
    fleet.is_complete = call.host.is_none() && fleet.problems.is_empty();
    if call.status.is_empty() && call.host.is_none() && !fleet.retry_may_find_more() {
        let lost = fleet.rows.iter_mut().filter(|found| is_lost(found));
        lost.for_each(|found| found.row.status = TraceStatus::Unknown);
    }
    fleet.rows.truncate(limit);
    fleet.similar.sort();
    fleet.similar.dedup();
    let is_match = |found: &OnHost<TraceRow>| {
        call.status.contains(&TraceStatus::Rejected)
            || !found.row.may_be_other_sender(from.as_deref())
    };
    fleet.is_found = !fleet.histories.is_empty() || fleet.rows.iter().any(is_match);
    if fleet.is_found {
        fleet.similar.clear();
    }
    fleet.problems.sort();
    fleet
}

fn add_missing(fleet: &mut FleetTrace, missing: MissingRecords) {
    let recipients = || fleet.histories.iter().flat_map(|host| &host.row.history.recipients);
    let is_final =
        |address: &String| recipients().any(|to| to.address == *address && to.status.is_final());
    // If every recipient has a final outcome, the missing records of a removed host cannot change
    // it, so their gaps are not reported.
    let is_decided = !fleet.histories.is_empty() && recipients().all(|to| is_final(&to.address));
    for (gap, text) in missing.gaps.into_iter().filter(|(gap, _)| !(gap.is_permanent && is_decided))
    {
        fleet.gaps.push(gap);
        fleet.problems.push(text);
    }
    fleet.problems.extend(missing.problems);
}

/// Sorts the rows, newest first, and merges duplicates. For a message that was transferred between
/// hosts, the row with the latest result is kept.
fn dedup_newest_first(rows: Vec<OnHost<TraceRow>>, from: Option<&str>) -> Vec<OnHost<TraceRow>> {
    let version =
        |row: &TraceRow| (row.status.is_final(), row.updated_us, row.status != TraceStatus::Queued);
    let mut positions = HashMap::new();
    let mut merged: Vec<OnHost<TraceRow>> = Vec::with_capacity(rows.len());
    for found in rows {
        let to = [&found.row.to, &found.row.orig_to]
            .map(|to| to.as_deref().map(|to| portable_address(to).to_owned()));
        let key = found.row.id.clone().map(|id| (id, to));
        let Some(position) = key.map(|key| *positions.entry(key).or_insert(merged.len())) else {
            merged.push(found);
            continue;
        };
        match merged.get_mut(position) {
            Some(known) => {
                // Only one host has the message in its queue, so the queue flags are taken from
                // either row.
                let is_queued = known.row.is_queued || found.row.is_queued;
                let is_held = known.row.is_held || found.row.is_held;
                let duplicate = known.row.possible_duplicate.or(found.row.possible_duplicate);
                if version(&known.row) < version(&found.row) {
                    *known = found;
                }
                (known.row.is_queued, known.row.is_held) = (is_queued, is_held);
                known.row.possible_duplicate = duplicate;
            }
            None => merged.push(found),
        }
    }
    merged.sort_by_key(|found| (found.row.may_be_other_sender(from), Reverse(found.row.at_us)));
    merged
}

#[cfg(test)]
mod tests {
    use mxfleet_fleet::peers::QueryError;
    use mxfleet_reports::trace::SearchResult;

    use super::*;

    fn row(at_us: u64, id: &str, updated_us: Option<u64>, status: TraceStatus) -> TraceRow {
        TraceRow {
            orig_to: None,
            at_us,
            id: Some(id.to_owned()),
            from: "carol@partner.test".to_owned(),
            to: Some("info@acme.test".to_owned()),
            status,
            updated_us,
            server: None,
            reply: None,
            client: None,
            count: 1,
            notifications: Vec::new(),
            is_queued: false,
            is_held: false,
            size: None,
            score: None,
            is_spam: false,
            possible_duplicate: None,
        }
    }

    fn reply(node: &str, rows: Vec<TraceRow>, first_day: &str) -> NodeAnswer<TraceAnswer> {
        let first_day = Some(first_day.to_owned());
        let found = SearchResult { rows, first_day, ..SearchResult::default() };
        NodeAnswer { node: node.to_owned(), answer: Ok(TraceAnswer::SearchResult(found)) }
    }

    #[test]
    fn a_transferred_message_has_one_row_and_silent_hosts_are_named() {
        let one = vec![
            row(5, "b", Some(6), TraceStatus::Delivered),
            row(1, "a", Some(2), TraceStatus::Deferred),
        ];
        let two = vec![row(1, "a", Some(9), TraceStatus::Delivered)];
        let silent = NodeAnswer { node: "mx3".to_owned(), answer: Err(QueryError::Silent) };
        let replies =
            vec![reply("mx2", two, "2010-05-31"), reply("mx1", one, "2010-05-30"), silent];
        let fleet = merge(replies, MissingRecords::default(), &TraceCall::default(), 10);
        let rows: Vec<_> = fleet
            .rows
            .iter()
            .map(|found| (found.host.as_str(), found.row.at_us, found.row.status))
            .collect();
        assert_eq!(rows, [("mx1", 5, TraceStatus::Delivered), ("mx2", 1, TraceStatus::Delivered)]);
        assert_eq!(fleet.problems, ["mx3 did not answer"]);
        let records = "the records begin on 2010-05-30, on mx2 on 2010-05-31";
        assert_eq!(fleet.describe_first_days().as_deref(), Some(records));
        let silent = NodeAnswer { node: "mx3".to_owned(), answer: Err(QueryError::Silent) };
        let fleet = merge(vec![silent], MissingRecords::default(), &TraceCall::default(), 10);
        assert_eq!(fleet.describe_first_days(), None, "nothing is known about them");
    }

    #[test]
    fn a_result_that_is_cut_names_no_gap_before_its_last_row() {
        let merged = |limit| {
            let rows = [(90, "c"), (50, "b"), (10, "a")]
                .map(|(at, id)| row(at, id, Some(at), TraceStatus::Delivered));
            let counted_only = Some(CountedOnly { since_us: 20, until_us: 30 });
            let dropped_us = vec![(20, 30), (60, 70)];
            let found = SearchResult {
                rows: rows.into(),
                counted_only,
                dropped_us,
                ..SearchResult::default()
            };
            let reply =
                NodeAnswer { node: "mx1".to_owned(), answer: Ok(TraceAnswer::SearchResult(found)) };
            let fleet = merge(vec![reply], MissingRecords::default(), &TraceCall::default(), limit);
            assert!(!fleet.retry_may_find_more());
            (fleet.problems.len(), fleet.may_be_counted_only, fleet.is_complete)
        };
        assert_eq!([1, 2, 4].map(merged), [(0, false, true), (1, false, false), (2, true, false)]);
    }

    #[test]
    fn rejections_of_the_domain_are_no_match_for_an_address() {
        let message = row(1, "a", Some(2), TraceStatus::Delivered);
        let from = "*@partner.test".to_owned();
        let rejection = TraceRow { id: None, from, ..row(5, "", None, TraceStatus::Rejected) };
        let similar = vec!["carol@partner.test".to_owned()];
        let merged = |from: &str, rows: &[&TraceRow]| {
            let rows = rows.iter().map(|row| (*row).clone()).collect();
            let found = SearchResult { rows, similar: similar.clone(), ..SearchResult::default() };
            let answer = Ok(TraceAnswer::SearchResult(found));
            let call = TraceCall { from: Some(from.to_owned()), ..TraceCall::default() };
            merge(
                vec![NodeAnswer { node: "mx1".to_owned(), answer }],
                MissingRecords::default(),
                &call,
                10,
            )
        };
        let found = merged("<carol@partner.test>", &[&rejection, &message]);
        assert_eq!((&found.rows[0].row, found.rows.len()), (&message, 2));
        assert!(found.is_found && found.similar.is_empty());
        let found = merged("crol@partner.test", &[&rejection]);
        assert_eq!((found.is_found, &found.similar), (false, &similar));
        assert!(merged("partner.test", &[&rejection]).is_found);
    }

    #[test]
    fn a_result_is_newer_than_what_other_hosts_knew_before_and_after() {
        let with_server = |row| TraceRow { server: Some("mail.acme.test".to_owned()), ..row };
        let rows = [
            row(1, "a", Some(2), TraceStatus::Deferred),
            with_server(row(1, "a", Some(4), TraceStatus::Delivered)),
            row(1, "a", None, TraceStatus::Delivered),
            row(1, "a", None, TraceStatus::Queued),
        ];
        for first in 0..rows.len() {
            let order = rows.iter().cycle().skip(first).take(rows.len());
            let on_host = |row: &TraceRow| OnHost { host: String::new(), row: row.clone() };
            let merged = dedup_newest_first(order.clone().map(on_host).collect(), None);
            assert_eq!(merged[0].row, rows[1]);
            // The host that delivered it does not answer.
            let others = order.filter(|row| row.server.is_none()).map(on_host);
            let merged = dedup_newest_first(others.collect(), None);
            assert_eq!((merged.len(), &merged[0].row), (1, &rows[2]));
        }
    }
}
