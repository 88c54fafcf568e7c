//! HTML tables that are searched, sorted and paginated on the server. The search text, order and
//! page number are kept in the URL.

use std::cmp::Ordering;
use std::ops::Range;

use maud::{Markup, html};
use serde::Deserialize;

use super::layout::url;
use super::parts::{empty_state, number};

/// The number of table rows on one page, which fill a few screens.
pub(crate) const PAGE_ROWS: usize = 50;

/// The search text, sort order and page number of a table, from the query string of the URL.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct TableQuery {
    /// The text in the search field.
    pub(crate) find: String,
    /// The key of the column to sort by, prefixed with `-` for descending order.
    pub(crate) sort: String,
    /// The page number, starting at 1. It is a string because a hand-edited URL may contain
    /// anything.
    pub(crate) page: String,
}

impl TableQuery {
    /// Returns the text to search for, trimmed and in lowercase.
    pub(crate) fn needle(&self) -> String {
        self.find.trim().to_lowercase()
    }

    /// Sets the sort order to `sort`, unless the visitor has chosen an order.
    pub(crate) fn with_default_sort(self, sort: &str) -> Self {
        if self.sort.is_empty() { Self { sort: sort.to_owned(), ..self } } else { self }
    }

    /// Returns the positions of the rows on the requested page, in a table with `total` rows.
    pub(crate) fn shown(&self, total: usize) -> Range<usize> {
        let page = self.page.parse().unwrap_or(1).clamp(1, total.div_ceil(PAGE_ROWS).max(1));
        (page - 1) * PAGE_ROWS..total.min(page * PAGE_ROWS)
    }

    /// Renders the search form above a table, with additional `filters`. Submitting the form keeps
    /// the sort order.
    pub(crate) fn search_form(&self, action: &str, label: &str, filters: &Markup) -> Markup {
        html! {
            form .toolbar role="search" action=(action) method="get" {
                div .control .grow {
                    label for="find" { (label) }
                    input #find type="search" name="find" value=(self.find) maxlength="320"
                        autocapitalize="off" spellcheck="false";
                }
                (filters)
                @if !self.sort.is_empty() { input type="hidden" name="sort" value=(self.sort); }
                button { "Search" }
            }
        }
    }

    /// Returns the URL of the table with the current search and the given order and page. `path`
    /// may already have a query string.
    fn href(&self, path: &str, sort: &str, page: usize) -> String {
        let page = if page > 1 { page.to_string() } else { String::new() };
        url(path, &[("find", &self.find), ("sort", sort), ("page", &page)])
    }
}

type Cell<'a, T> = Box<dyn Fn(&T) -> Markup + 'a>;
type Order<'a, T> = Box<dyn Fn(&T, &T) -> Ordering + 'a>;

struct Column<'a, T> {
    label: &'a str,
    class: Option<&'static str>,
    cell: Cell<'a, T>,
    order: Option<Order<'a, T>>,
}

impl<T> Column<'_, T> {
    fn key(&self) -> String {
        self.label.to_lowercase().replace(' ', "-")
    }
}

/// A table of rows of type `T`. The first column names the row. On a phone, each row is a block.
pub(crate) struct Table<'a, T> {
    name: &'a str,
    if_empty: &'a str,
    columns: Vec<Column<'a, T>>,
}

impl<'a, T> Table<'a, T> {
    /// Creates a table without columns. `name` labels the table for screen readers, and `if_empty`
    /// is shown if there are no rows.
    pub(crate) fn new(name: &'a str, if_empty: &'a str) -> Self {
        Self { name, if_empty, columns: Vec::new() }
    }

    /// Adds a column of short values, which `cell` renders from each row.
    pub(crate) fn column(mut self, label: &'a str, cell: impl Fn(&T) -> Markup + 'a) -> Self {
        self.columns.push(Column { label, class: None, cell: Box::new(cell), order: None });
        self
    }

    /// Adds a column of long texts, such as SMTP replies.
    pub(crate) fn text_column(self, label: &'a str, cell: impl Fn(&T) -> Markup + 'a) -> Self {
        self.column(label, cell).update_last_column(|column| column.class = Some("text"))
    }

    /// Adds an "Actions" column with buttons.
    pub(crate) fn actions(self, cell: impl Fn(&T) -> Markup + 'a) -> Self {
        self.column("Actions", cell).update_last_column(|column| column.class = Some("buttons"))
    }

    /// Adds a sortable column of counts.
    pub(crate) fn count_column(
        self,
        label: &'a str,
        value: impl Fn(&T) -> u64 + Copy + 'a,
    ) -> Self {
        let table = self.column(label, move |row| html! { (number(value(row))) });
        let table = table.update_last_column(|column| column.class = Some("number"));
        table.sortable_by(move |one, other| value(one).cmp(&value(other)))
    }

    /// Makes the most recently added column sortable, with `order` as its comparison.
    pub(crate) fn sortable_by(self, order: impl Fn(&T, &T) -> Ordering + 'a) -> Self {
        self.update_last_column(|column| column.order = Some(Box::new(order)))
    }

    fn update_last_column(mut self, change: impl FnOnce(&mut Column<'a, T>)) -> Self {
        if let Some(column) = self.columns.last_mut() {
            change(column);
        }
        self
    }

    /// Renders all `rows` in the given order, without pagination. This is meant for short tables.
    pub(crate) fn render_all(&self, rows: &[T]) -> Markup {
        self.render(rows, |column| html! { th scope="col" class=[column.class] { (column.label) } })
    }

    /// Renders the page of `rows` that `listing` requests, with links to `path`. The caller has
    /// already applied the search. Rows keep their order unless a sort column is chosen.
    pub(crate) fn render_page(&self, rows: Vec<T>, path: &str, listing: &TableQuery) -> Markup {
        let key = listing.sort.trim_start_matches('-');
        let is_descending = listing.sort.starts_with('-');
        let chosen = self.columns.iter().find(|column| column.key() == key);
        let total = rows.len();
        let wanted = listing.shown(total);
        let (page, pages) = (wanted.start / PAGE_ROWS + 1, total.div_ceil(PAGE_ROWS));
        let shown =
            &sorted_range(rows, wanted, |a, b| match chosen.and_then(|one| one.order.as_ref()) {
                Some(order) if is_descending => order(b, a),
                Some(order) => order(a, b),
                None => Ordering::Equal,
            });
        let header = |column: &Column<'_, T>| {
            let is_chosen = column.order.is_some() && column.key() == key;
            // The first click on a column sorts numbers in descending order and names in ascending
            // order, because people look for the largest numbers.
            let descends = if is_chosen { !is_descending } else { column.class == Some("number") };
            let sort = format!("{}{}", if descends { "-" } else { "" }, column.key());
            let state = is_chosen.then_some(if is_descending { "descending" } else { "ascending" });
            html! {
                th scope="col" class=[column.class] aria-sort=[state] {
                    @if column.order.is_some() {
                        a href=(listing.href(path, &sort, 1)) { (column.label) }
                    } @else { (column.label) }
                }
            }
        };
        let (before, to) = ((page - 1) * PAGE_ROWS, |page| listing.href(path, &listing.sort, page));
        html! {
            (self.render(shown, header))
            @if pages > 1 {
                nav .pager aria-label={ "Pages of " (self.name) } {
                    p {
                        (number(before as u64 + 1)) " to " (number((before + shown.len()) as u64))
                        " of " (number(total as u64))
                    }
                    @if page > 1 { a .button .quiet rel="prev" href=(to(page - 1)) { "Previous" } }
                    @if page < pages { a .button .quiet rel="next" href=(to(page + 1)) { "Next" } }
                }
            }
        }
    }

    fn render(&self, rows: &[T], header: impl Fn(&Column<'a, T>) -> Markup) -> Markup {
        let cells = |column: &Column<'a, T>| rows.iter().map(&column.cell).collect::<Vec<_>>();
        let mut columns: Vec<_> = self.columns.iter().map(|one| (one, cells(one))).collect();
        // Omit columns in which every cell is empty, because they only take up space.
        columns.retain(|(_, cells)| cells.iter().any(|cell| !cell.0.is_empty()));
        if columns.is_empty() {
            return empty_state(self.if_empty);
        }
        html! {
            table .data aria-label=(self.name) {
                thead { tr { @for (column, _) in &columns { (header(column)) } } }
                tbody {
                    @for row in 0..rows.len() {
                        tr {
                            @for (at, (column, cells)) in columns.iter().enumerate() {
                                @if at == 0 {
                                    th scope="row" class=[column.class] { (cells[row]) }
                                } @else {
                                    td class=[column.class] data-label=(column.label) {
                                        (cells[row])
                                    }
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// Returns the rows that a stable sort would put at the positions `wanted`. Only those rows are
/// fully sorted, because a blacklist may have millions.
fn sorted_range<T>(
    rows: Vec<T>,
    wanted: Range<usize>,
    order: impl Fn(&T, &T) -> Ordering,
) -> Vec<T> {
    let order = |a: &(usize, T), b: &(usize, T)| order(&a.1, &b.1).then(a.0.cmp(&b.0));
    let mut rows: Vec<(usize, T)> = rows.into_iter().enumerate().collect();
    if wanted.end < rows.len() {
        rows.select_nth_unstable_by(wanted.end, order);
        rows.truncate(wanted.end);
    }
    if wanted.start < rows.len() {
        rows.select_nth_unstable_by(wanted.start, order);
    }
    let mut rows = rows.split_off(wanted.start);
    rows.sort_unstable_by(order);
    rows.into_iter().map(|(_, row)| row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(sort: &str, page: &str) -> String {
        let (find, sort, page) = ("a&b".to_owned(), sort.to_owned(), page.to_owned());
        let table = Table::new("Rows", "None.").column("Name", |n: &u64| html! { "row" (n) "." });
        let table = table.count_column("Queued mail", |n| *n);
        table
            .render_page((1..=120).collect(), "/rows?of=x", &TableQuery { find, sort, page })
            .into_string()
    }

    #[test]
    fn a_page_is_cut_after_sorting_and_its_links_keep_the_search() {
        let second = page("-queued-mail", "2");
        assert!(second.contains("row70.") && second.contains("row21."), "{second}");
        assert!(!second.contains("row71.") && !second.contains("row20."), "{second}");
        assert!(second.contains("51 to 100 of 120") && second.contains("aria-sort=\"descending\""));
        assert!(second.contains("/rows?of=x&amp;find=a%26b&amp;sort=-queued-mail&amp;page=3"));
    }

    #[test]
    fn an_edited_url_shows_the_nearest_page() {
        assert!(page("name", "99").contains("101 to 120 of 120"));
        assert!(page("<b>", "x").contains("1 to 50 of 120"));
    }
}
