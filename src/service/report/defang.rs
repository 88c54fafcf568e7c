//! Changes a stranger's text so that mail programs, which look for URLs and domain names in all
//! text, make no link of it.

use mxfleet_base::smtp::printable;

/// Returns `text` as one line, with brackets in all that looks like a URL: `https[:]//a[.]example`.
pub(super) fn text(text: &str) -> String {
    let text = printable(text).replace("://", "[:]//").replace("\\\\", "\\ \\");
    // The other characters are dots in a domain name, too (RFC 3490 section 3.1).
    let mut parts = text.split(['.', '\u{3002}', '\u{ff0e}', '\u{ff61}']);
    let (mut safe, mut numbers) = (parts.next().unwrap_or_default().to_owned(), 0);
    for part in parts {
        // A top-level domain has two letters at least, and an IP address has four numbers. So
        // `e.g.` and `5.7.1` stay.
        let is_domain = part.chars().take(2).filter(|c| c.is_alphabetic()).count() == 2;
        let is_address = numbers >= 2 && part.starts_with(char::is_numeric);
        let is_link = safe.ends_with(char::is_alphanumeric) && (is_domain || is_address);
        safe.extend([if is_link { "[.]" } else { "." }, part]);
        numbers = if part.chars().all(char::is_numeric) { numbers + 1 } else { 0 };
    }
    safe
}

/// Returns an ordinary address unchanged, because people must recognize it. A local part can also
/// hold a URL.
pub(super) fn address(address: &str) -> String {
    let is_plain = address.chars().all(|c| c.is_alphanumeric() || "@.+-_='".contains(c));
    if is_plain { address.to_owned() } else { text(address) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_and_domains_are_broken_and_other_text_stays() {
        assert_eq!(
            text("See HTTP://10.1.2.3/ or www.a1\u{3002}test!"),
            "See HTTP[:]//10.1.2[.]3/ or www.a1[.]test!"
        );
        assert_eq!(
            text("550 5.7.1 Invoice no. 7, 9.50 €\r\n"),
            "550 5.7.1 Invoice no. 7, 9.50 €??"
        );
        assert_eq!(address("billing+7@shop.test"), "billing+7@shop.test");
        assert_eq!(address("evil.test/pay@a.test"), "evil[.]test/pay@a[.]test");
    }
}
