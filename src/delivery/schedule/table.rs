//! A slab whose keys have 32 bits, because each job stores the key of its destination.

/// Rows that others refer to by number. The numbers of removed rows are used again.
#[derive(Debug)]
pub(super) struct Table<T> {
    rows: slab::Slab<T>,
    end: u32,
}

impl<T> Table<T> {
    pub(super) fn new() -> Self {
        Self { rows: slab::Slab::new(), end: 0 }
    }

    /// Returns a number that is higher than that of every row.
    pub(super) fn end(&self) -> u32 {
        self.end
    }

    pub(super) fn get(&self, number: u32) -> Option<&T> {
        self.rows.get(number as usize)
    }

    pub(super) fn get_mut(&mut self, number: u32) -> Option<&mut T> {
        self.rows.get_mut(number as usize)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.rows.iter().map(|(_, row)| row)
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.rows.iter_mut().map(|(_, row)| row)
    }

    /// Adds a row, and returns its number.
    pub(super) fn insert(&mut self, row: T) -> u32 {
        #[expect(clippy::expect_used, reason = "2^32 rows take a terabyte")]
        let number = u32::try_from(self.rows.insert(row)).expect("fewer than 2^32");
        self.end = self.end.max(number + 1);
        number
    }

    pub(super) fn remove(&mut self, number: u32) -> Option<T> {
        self.rows.try_remove(number as usize)
    }
}
