//! Rows that others refer to by number. The numbers of removed rows are used again.

/// Rows by number.
#[derive(Debug)]
pub(super) struct Table<T> {
    rows: Vec<Option<T>>,
    vacant: Vec<u32>,
}

impl<T> Table<T> {
    pub(super) fn new() -> Self {
        Self { rows: Vec::new(), vacant: Vec::new() }
    }

    /// Numbers are lower than this.
    pub(super) fn end(&self) -> u32 {
        u32::try_from(self.rows.len()).unwrap_or(u32::MAX)
    }

    pub(super) fn get(&self, number: u32) -> Option<&T> {
        self.rows.get(number as usize)?.as_ref()
    }

    pub(super) fn get_mut(&mut self, number: u32) -> Option<&mut T> {
        self.rows.get_mut(number as usize)?.as_mut()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.rows.iter().flatten()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.rows.iter_mut().flatten()
    }

    /// Returns the number of the new row.
    pub(super) fn insert(&mut self, row: T) -> u32 {
        if let Some(number) = self.vacant.pop() {
            self.rows[number as usize] = Some(row);
            return number;
        }
        self.rows.push(Some(row));
        #[expect(clippy::expect_used, reason = "2^32 rows take a terabyte")]
        u32::try_from(self.rows.len() - 1).expect("fewer than 2^32")
    }

    pub(super) fn remove(&mut self, number: u32) -> Option<T> {
        let row = self.rows.get_mut(number as usize)?.take()?;
        self.vacant.push(number);
        Some(row)
    }
}
