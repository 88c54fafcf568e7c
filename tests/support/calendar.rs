//! A wall clock for nodes that a test moves from day to day.

use std::path::PathBuf;

use jiff::Timestamp;

use super::fleet::on_loopback;
use super::node::{Node, Setup};
use super::process::with_clock_in;
use super::{SOON, eventually, scratch};

/// The clock that the nodes of a test share.
pub struct Calendar {
    folder: tempfile::TempDir,
}

impl Calendar {
    /// A clock that shows `time`, such as `2030-01-07T12:00Z`.
    pub fn at(time: &str) -> Self {
        let calendar = Self { folder: scratch() };
        calendar.set(time.parse().unwrap());
        calendar
    }

    fn file(&self) -> PathBuf {
        self.folder.path().join("clock")
    }

    /// Move the clock to `time`. The nodes notice that within a second.
    pub fn set(&self, time: Timestamp) {
        let (new, ahead) =
            (self.folder.path().join("new"), time.as_second() - Timestamp::now().as_second());
        std::fs::write(&new, format!("{ahead:+}\n")).unwrap();
        std::fs::rename(new, self.file()).unwrap();
    }

    /// The setup of a node with this clock.
    pub fn setup(&self, name: &str) -> Setup {
        Setup { wrapper: with_clock_in(&self.file()), ..on_loopback(name) }
    }

    /// Move the clock to `time` on a later day, and wait until each of the `nodes` has that day.
    pub fn go_to<'a>(&self, time: &str, nodes: impl IntoIterator<Item = &'a Node>) {
        self.set(time.parse().unwrap());
        for node in nodes {
            let today = || node.json(&["stats", "--period", "month"])["rows"][29]["start"].clone();
            eventually("the new day", SOON, || today().as_str().unwrap()[..10] == time[..10]);
        }
    }
}
