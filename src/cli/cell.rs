//! How values appear in the cells of a table.

use mxfleet_base::system::clock::format_time;
use mxfleet_util::UnixTime;

/// A value that a table can show.
pub(super) trait Cell {
    fn text(&self) -> String;
}

/// Turns values of different types into one row of a table.
macro_rules! cells {
    ($($value:expr),* $(,)?) => { vec![$($crate::cell::Cell::text(&$value)),*] };
}
pub(super) use cells;

macro_rules! shown_as_they_are {
    ($($type:ty),*) => {$(
        impl Cell for $type {
            fn text(&self) -> String {
                self.to_string()
            }
        }
    )*};
}
shown_as_they_are!(str, String, u16, u32, u64, usize, std::net::IpAddr);

impl Cell for UnixTime {
    fn text(&self) -> String {
        format_time(*self)
    }
}

/// A value that is absent or empty is shown as a dash.
impl<T: Cell> Cell for Option<T> {
    fn text(&self) -> String {
        let text = self.as_ref().map(Cell::text).filter(|text| !text.is_empty());
        text.unwrap_or_else(|| "-".to_owned())
    }
}

/// The items of a list are separated by spaces.
impl<T: Cell> Cell for Vec<T> {
    fn text(&self) -> String {
        self.iter().map(Cell::text).collect::<Vec<_>>().join(" ")
    }
}

impl<T: Cell + ?Sized> Cell for &T {
    fn text(&self) -> String {
        T::text(self)
    }
}
