//! Removes the addresses of an envelope from the server replies that repeat them.
//!
//! Strangers choose the addresses in an envelope. With a sender such as `client/1@junk.example`,
//! they would also choose the words by which a reply is classified.

use mxfleet_base::smtp::{Address, Failure, Response};

use super::commands::Request;

/// The placeholder for an address in a reply. Like the placeholder for a domain, it occurs in no
/// phrase by which replies are classified.
const ADDRESS_PLACEHOLDER: &str = "x@x.invalid";
const DOMAIN_PLACEHOLDER: &str = "x.invalid";

/// Replaces the sender, and the recipient at position `at` of the request, by placeholders in a
/// reply that will be classified. The failure text that people see stays unchanged.
pub(super) fn remove_addresses(request: Request<'_>, at: usize, response: &mut Response) {
    let Response::Failed(Failure { reply: Some(reply), .. }) = response else { return };
    let (envelope, index) = (request.envelope, request.recipients.get(at));
    let recipient = index.and_then(|index| envelope.recipients.get(*index as usize));
    let addresses = envelope.mail_from.iter().chain(recipient.map(|to| &to.address));
    let spellings: Vec<_> = addresses.flat_map(spellings).collect();
    for line in &mut reply.lines {
        *line = replace(line, &spellings);
    }
}

/// Returns the ways in which a server may repeat an address, each with its placeholder.
fn spellings(address: &Address) -> [(String, &'static str); 7] {
    let (local, domain) = (address.local_part().replace(['"', '\\'], ""), address.domain());
    // A local part without its domain is removed only where it cannot be a word of the server.
    [
        (address.as_str().to_owned(), ADDRESS_PLACEHOLDER),
        (address.mailbox().into_owned(), ADDRESS_PLACEHOLDER),
        (format!("{local}@{domain}"), ADDRESS_PLACEHOLDER),
        (format!("<{local}>"), ADDRESS_PLACEHOLDER),
        (format!("\"{local}\""), ADDRESS_PLACEHOLDER),
        (format!("'{local}'"), ADDRESS_PLACEHOLDER),
        (domain.to_owned(), DOMAIN_PLACEHOLDER),
    ]
}

/// Replaces the spellings in `line` in one pass, ignoring case, except inside a longer word.
fn replace(line: &str, spellings: &[(String, &'static str)]) -> String {
    let (mut replaced, mut rest) = (String::with_capacity(line.len()), line);
    while let Some(first) = rest.chars().next() {
        let begins_rest = |(old, _): &&(String, &str)| {
            rest.split_at_checked(old.len()).is_some_and(|(start, after)| {
                start.eq_ignore_ascii_case(old) && !after.starts_with(char::is_alphanumeric)
            })
        };
        let is_inside_word = replaced.ends_with(char::is_alphanumeric);
        let found = spellings.iter().filter(|(old, _)| !is_inside_word && !old.is_empty());
        let (length, new) = match found.filter(begins_rest).max_by_key(|(old, _)| old.len()) {
            Some((old, new)) => (old.len(), *new),
            None => (first.len_utf8(), &rest[..first.len_utf8()]),
        };
        replaced.push_str(new);
        rest = &rest[length..];
    }
    replaced
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_spelling_of_an_address_stays_and_the_words_of_the_server_do() {
        for (address, reply, expected) in [
            ("client/1@junk", "<Client/1@junk>: need FQDN", "<x@x.invalid>: need FQDN"),
            ("\"a> spf <b\"@j.test", "<a> spf <b@j.test> no", "<x@x.invalid> no"),
            ("\"my ip\"@j.test", "\"my ip\"@j.test... unknown", "x@x.invalid... unknown"),
            ("relay@j.test", "Relay denied for 'relay'", "Relay denied for x@x.invalid"),
            ("a@YourIp.test", "YourIp.test is unknown", "x.invalid is unknown"),
            ("x@x", "x@x x@x x", "x@x.invalid x@x.invalid x.invalid"),
            ("a@ser", "user unknown", "user unknown"),
        ] {
            assert_eq!(
                replace(reply, &spellings(&Address::parse_sender(address).unwrap())),
                expected
            );
        }
    }
}
