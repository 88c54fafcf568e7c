//! Finds the row that names the columns of an exported recipient list.

/// The characters that separate the columns of CSV files.
pub(super) const DELIMITERS: [char; 3] = [',', ';', '\t'];
/// The substrings that only the name of an address column has, in lowercase and without spaces or
/// hyphens.
const NAMES: [&str; 5] =
    ["smtpaddress", "mailaddress", "mailadresse", "proxyaddresses", "principalname"];
/// The other endings of the name of a column with recipients.
const ENDINGS: [&str; 4] = ["mailaddresses", "email", "alias", "aliases"];

/// The columns of a file that has a heading.
#[derive(Debug)]
pub(super) struct Columns<'a> {
    pub(super) heading: &'a str,
    /// The character between the columns, or `None` if they are aligned with spaces.
    pub(super) delimiter: Option<char>,
}

impl<'a> Columns<'a> {
    /// Finds the heading among the `rows` above the first address. Returns its index, too.
    pub(super) fn find(rows: &[&'a str]) -> Option<(usize, Self)> {
        let first = rows.iter().position(|row| row.contains('@'));
        let candidates = rows.iter().take(first.unwrap_or(usize::MAX)).enumerate();
        let candidates = candidates.filter_map(|(at, heading)| {
            let fits = |delimiter: &char| {
                cells(heading, &[*delimiter]).filter(|name| !name.is_empty()).count() > 1
                    && first.is_none_or(|first| rows[first].contains(*delimiter))
            };
            // A tab also separates the key of a Postfix table from its value.
            let is_table = heading.to_ascii_lowercase().trim_end().ends_with("\tok");
            let delimiter = DELIMITERS.into_iter().find(fits).filter(|_| !is_table);
            let is_aligned = heading.trim().contains("  ") && is_address_name(heading);
            (delimiter.is_some() || is_aligned).then_some((at, Self { heading, delimiter }))
        });
        // A title may have a comma, too. In other languages, only capitals tell names of columns
        // from local parts.
        let rank = |columns: &Self| match columns.heading {
            heading if letters(heading).contains("mail") || is_address_name(heading) => Some(0),
            heading if first.is_some() && heading.contains(char::is_uppercase) => Some(1),
            _ => None,
        };
        let ranked = candidates.filter_map(|(at, columns)| Some((rank(&columns)?, at, columns)));
        ranked.min_by_key(|(rank, ..)| *rank).map(|(_, at, columns)| (at, columns))
    }

    /// Returns the cells of `row` whose columns are for addresses or aliases, by their names.
    pub(super) fn address_cells<'r>(&self, row: &'r str) -> Vec<&'r str> {
        let delimiter = self.delimiter.as_slice();
        let pairs = cells(self.heading, delimiter).zip(cells(row, delimiter));
        let found = pairs.filter(|(name, _)| !delimiter.is_empty() && is_for_addresses(name));
        found.map(|(_, cell)| cell).collect()
    }

    /// Returns whether `row` has the delimiter of the columns.
    pub(super) fn divides(&self, row: &str) -> bool {
        self.delimiter.is_some_and(|delimiter| row.contains(delimiter))
    }
}

/// Returns whether `text` has the name of an address column, and no address.
pub(super) fn is_address_name(text: &str) -> bool {
    !text.contains('@') && {
        let letters = letters(text);
        NAMES.iter().any(|name| letters.contains(name))
    }
}

/// Returns whether each value of the column `name` is a recipient. That does not hold for
/// `EmailAddressPolicyEnabled` or `Voicemail`.
fn is_for_addresses(name: &str) -> bool {
    let name = letters(name);
    let name = name.trim_end_matches(|c: char| c.is_ascii_digit());
    let has_ending = NAMES.iter().chain(&ENDINGS).any(|ending| name.ends_with(ending));
    name == "mail" || has_ending && !name.ends_with("voicemail")
}

/// Splits a row at the `delimiters` that are not in quotes, and trims the cells.
pub(super) fn cells<'a>(row: &'a str, delimiters: &[char]) -> impl Iterator<Item = &'a str> {
    let mut is_quoted = false;
    let cells = row.split(move |c| {
        is_quoted ^= c == '"';
        !is_quoted && delimiters.contains(&c)
    });
    cells.map(|cell| cell.trim().trim_matches('"').trim())
}

fn letters(text: &str) -> String {
    text.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}
