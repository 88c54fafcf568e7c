//! Remembers when trace records were dropped, so that search results can warn of the gaps.

use std::path::{Path, PathBuf};

use mxfleet_base::system::private;
use mxfleet_base::telemetry::metrics::METRICS;
use parking_lot::Mutex;

const FILE: &str = "dropped.json";
/// Drops of records that are less than this time apart are merged into one period.
const MERGE_WINDOW_US: u64 = 600_000_000;
/// The longest time that an event waits before it is written or dropped.
const WRITE_DELAY_MAX_US: u64 = 11_000_000;
/// The maximum number of periods with dropped records. Beyond it, the oldest two are merged.
const PERIODS_MAX: usize = 20;

/// The periods in which records were dropped. They are saved to a file when the disk allows.
pub(super) struct DroppedPeriods {
    path: PathBuf,
    periods: Mutex<Periods>,
}

#[derive(Default)]
struct Periods {
    /// The start and end of each period, in microseconds since 1970, oldest first.
    all: Vec<(u64, u64)>,
    is_changed: bool,
}

impl DroppedPeriods {
    /// Loads the saved periods from the trace's folder `dir`, if there are any.
    pub(super) fn open(dir: &Path) -> Self {
        let path = dir.join(FILE);
        let saved = std::fs::read(&path).ok().and_then(|json| serde_json::from_slice(&json).ok());
        let periods = Periods { all: saved.unwrap_or_default(), is_changed: false };
        Self { path, periods: Mutex::new(periods) }
    }

    pub(super) fn add(&self, records: u64, at_us: u64) {
        METRICS.trace_records_dropped_total.inc_by(records);
        let Periods { all, is_changed } = &mut *self.periods.lock();
        match all.last_mut().filter(|last| at_us.abs_diff(last.1) < MERGE_WINDOW_US) {
            Some(last) => last.1 = last.1.max(at_us),
            None => all.push((at_us.saturating_sub(WRITE_DELAY_MAX_US), at_us)),
        }
        if all.len() > PERIODS_MAX {
            all[0].0 = all.remove(0).0;
        }
        *is_changed = true;
    }

    /// Forgets the periods that ended before `first_us`.
    pub(super) fn expire(&self, first_us: u64) {
        let Periods { all, is_changed } = &mut *self.periods.lock();
        *is_changed |= all.extract_if(.., |period| period.1 < first_us).count() > 0;
    }

    /// Saves the periods if they have changed. On a full disk, the next call tries again. Blocks.
    pub(super) fn save(&self) {
        let mut periods = self.periods.lock();
        if std::mem::take(&mut periods.is_changed) {
            let all = periods.all.clone();
            drop(periods);
            if private::write_json(&self.path, &all).is_err() {
                self.periods.lock().is_changed = true;
            }
        }
    }

    /// Returns the start and end of each period with dropped records that overlaps the given time range.
    pub(super) fn between(&self, since_us: u64, until_us: Option<u64>) -> Vec<(u64, u64)> {
        let mut periods = self.periods.lock().all.clone();
        periods.retain(|(from, to)| *to >= since_us && *from <= until_us.unwrap_or(*to));
        periods
    }
}
