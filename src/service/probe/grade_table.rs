//! Compares the findings of several nodes about the same servers. This module does no I/O.

use mxfleet_delivery::client::Grade;

/// A table of test grades, with a row for each server address and a column for each node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GradeTable {
    /// The names of the nodes, in column order.
    pub nodes: Vec<String>,
    /// One row for each server address, in the order of their first findings.
    pub rows: Vec<ServerGrades>,
}

/// The grades that the nodes gave to one address of a server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerGrades {
    /// The host name of the tested server.
    pub server: String,
    /// The tested address, or `None` if the server has none.
    pub address: Option<String>,
    /// The worst grade from each node, in column order; `None` for a node without findings.
    pub grades: Vec<Option<Grade>>,
}

impl GradeTable {
    /// Creates an empty table with a column for each of `nodes`.
    pub fn new(nodes: Vec<String>) -> Self {
        Self { nodes, rows: Vec::new() }
    }

    /// Adds a node's grade for a server address. Each cell keeps its worst grade.
    pub fn add(&mut self, node: &str, server: &str, address: Option<&str>, grade: Grade) {
        let Some(column) = self.nodes.iter().position(|name| name == node) else { return };
        let is_it = |row: &ServerGrades| row.server == server && row.address.as_deref() == address;
        let place = self.rows.iter().position(is_it).unwrap_or_else(|| {
            let (server, address) = (server.to_owned(), address.map(str::to_owned));
            self.rows.push(ServerGrades { server, address, grades: vec![None; self.nodes.len()] });
            self.rows.len() - 1
        });
        if let Some(cell) = self.rows[place].grades.get_mut(column) {
            *cell = Some(cell.map_or(grade, |before| before.max(grade)));
        }
    }

    /// Returns the worst grade in the table, or `None` if the table is empty.
    pub fn worst(&self) -> Option<Grade> {
        self.rows.iter().flat_map(|row| row.grades.iter().flatten()).copied().max()
    }

    /// Returns a sentence about each server that works for some nodes but not for others.
    pub fn differences(&self) -> Vec<String> {
        self.rows.iter().filter_map(|row| self.difference(row)).collect()
    }

    fn difference(&self, row: &ServerGrades) -> Option<String> {
        let nodes = |is_bad: bool| {
            let judged = self.nodes.iter().zip(&row.grades);
            let those = judged
                .filter(|(_, grade)| grade.is_some_and(|grade| (grade == Grade::Bad) == is_bad));
            those.map(|(node, _)| node.as_str()).collect::<Vec<_>>()
        };
        let (well, not) = (nodes(false), nodes(true));
        let place = row.address.as_ref().map(|at| format!(" ({at})")).unwrap_or_default();
        (!well.is_empty() && !not.is_empty()).then(|| {
            let server = &row.server;
            format!(
                "{server}{place} works from {}, but not from {}.",
                join_with_and(&well),
                join_with_and(&not)
            )
        })
    }
}

/// Joins `names` as in English prose: `mx1, mx2 and mx3`.
fn join_with_and(names: &[&str]) -> String {
    match names {
        [] => String::new(),
        [one] => (*one).to_owned(),
        [most @ .., last] => format!("{} and {last}", most.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_only_some_nodes_reach_is_named() {
        let nodes = ["mx1", "mx2", "mx3", "mx4"].map(str::to_owned).to_vec();
        let mut seen = GradeTable::new(nodes);
        assert_eq!((seen.worst(), seen.differences()), (None, Vec::new()));
        for (node, grades) in [
            ("mx1", [Grade::Good, Grade::Good]),
            ("mx2", [Grade::Bad, Grade::Good]),
            ("mx3", [Grade::Fair, Grade::Good]),
        ] {
            seen.add(node, "mail.acme.test", Some("192.0.2.9:25"), grades[0]);
            seen.add(node, "mail.acme.test", Some("192.0.2.9:25"), Grade::Good);
            seen.add(node, "backup.acme.test", Some("192.0.2.10:25"), grades[1]);
        }
        seen.add("elsewhere", "mail.acme.test", None, Grade::Bad);
        assert_eq!(seen.worst(), Some(Grade::Bad));
        let sentence = "mail.acme.test (192.0.2.9:25) works from mx1 and mx3, but not from mx2.";
        assert_eq!(seen.differences(), [sentence]);
        assert_eq!(seen.rows.len(), 2);
        let grades = [Some(Grade::Good), Some(Grade::Bad), Some(Grade::Fair), None];
        assert_eq!(seen.rows[0].grades, grades, "the worst of each, and nothing of mx4");
    }

    #[test]
    fn a_server_that_fails_everywhere_is_not_a_difference() {
        let mut seen = GradeTable::new(vec!["mx1".to_owned(), "mx2".to_owned()]);
        seen.add("mx1", "mail.acme.test", None, Grade::Bad);
        seen.add("mx2", "mail.acme.test", None, Grade::Bad);
        assert!(seen.differences().is_empty());
        assert_eq!(join_with_and(&["mx1", "mx2", "mx3"]), "mx1, mx2 and mx3");
    }
}
