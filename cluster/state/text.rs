//! Helpers for host names, email addresses and the texts of error messages.

/// The longest address that a table stores (RFC 5321 section 4.5.3.1).
pub(super) const ADDRESS_BYTES_MAX: usize = 320;

/// The memory that a short `String` takes in addition to its text, which budgets count.
pub(super) const TEXT_OVERHEAD_BYTES: usize = 32;

/// The most customers that an error message lists by ID.
const CUSTOMERS_SHOWN_MAX: usize = 10;
const HOST_BYTES_MAX: usize = 253;

/// Returns whether `text` is a host name: labels of letters, digits, hyphens and underscores. The
/// last label must contain a letter, which rules out IP addresses.
pub fn is_host_name(text: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_')
    };
    text.len() <= HOST_BYTES_MAX
        && text.split('.').all(is_label)
        && text.rsplit('.').next().is_some_and(|l| l.bytes().any(|b| b.is_ascii_alphabetic()))
}

/// Returns the domain of an email address, or an empty string if it has none.
pub fn domain_of(address: &str) -> &str {
    address.rsplit_once('@').map_or("", |(_, domain)| domain)
}

/// Cuts a server's reply to at most `max` bytes. A reply that was cut ends with `...`.
pub fn shorten_reply(reply: &str, max: usize) -> String {
    const MARK: &str = "...";
    match reply.len() > max {
        true => [clip(reply, max.saturating_sub(MARK.len())), MARK].concat(),
        false => reply.to_owned(),
    }
}

/// Quotes `word` for a POSIX shell, unless it has no special characters. Each value in a command
/// that is printed for people to run passes through this function.
pub fn shell_quote(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:=,@%+".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Truncates `text` to at most `max` bytes, at a character boundary.
pub(super) fn clip(text: &str, max: usize) -> &str {
    let mut end = text.len().min(max);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    text.get(..end).unwrap_or_default()
}

/// Formats a number of customers, as in `1 customer` or `7 customers`.
pub(super) fn format_customer_count(customers: usize) -> String {
    if customers == 1 { "1 customer".to_owned() } else { format!("{customers} customers") }
}

/// Joins the first ten `customers` with commas, and appends `...` if there are more.
pub fn abbreviated_list(customers: &[&str]) -> String {
    let shown = customers.iter().take(CUSTOMERS_SHOWN_MAX).copied().collect::<Vec<_>>().join(", ");
    if customers.len() > CUSTOMERS_SHOWN_MAX { format!("{shown}, ...") } else { shown }
}
