//! Removes the addresses of an envelope from the server replies that repeat them.
//!
//! Strangers choose the addresses in an envelope. With a sender such as `client/1@junk.example`,
//! they would also choose the words by which a reply is classified.

use mxfleet_base::smtp::{Address, Response};

use super::commands::Request;

/// The placeholder for an address in a reply. Like the placeholder for a domain, it occurs in no
/// phrase by which replies are classified.
const ADDRESS_PLACEHOLDER: &str = "x@x.invalid";
const DOMAIN_PLACEHOLDER: &str = "x.invalid";

/// Replaces the sender and the recipient by placeholders in the replies that will be classified.
/// The failure texts that people see stay unchanged.
pub(super) fn remove_addresses(request: Request<'_>, responses: &mut [Response]) {
    let envelope = request.envelope;
    for (response, index) in responses.iter_mut().zip(request.recipients) {
        let Response::Failed(failure) = response else { continue };
        let recipient = envelope.recipients.get(*index as usize).map(|to| &to.address);
        for line in failure.reply.iter_mut().flat_map(|reply| &mut reply.lines) {
            envelope.mail_from.iter().chain(recipient).for_each(|address| remove(line, address));
        }
    }
}

fn remove(line: &mut String, address: &Address) {
    let (local, domain) = (address.local_part().replace(['"', '\\'], ""), address.domain());
    // A local part without its domain is removed only where it cannot be a word of the server.
    let spellings = [
        address.as_str().to_owned(),
        address.mailbox().into_owned(),
        format!("{local}@{domain}"),
        format!("<{local}>"),
        format!("\"{local}\""),
        format!("'{local}'"),
    ];
    spellings.iter().for_each(|spelling| replace(line, spelling, ADDRESS_PLACEHOLDER));
    replace(line, domain, DOMAIN_PLACEHOLDER);
}

/// Replaces `old` by `new` in `line`, ignoring case, except inside a longer word.
fn replace(line: &mut String, old: &str, new: &str) {
    let lower = line.to_ascii_lowercase();
    for (start, _) in lower.rmatch_indices(&old.to_ascii_lowercase()) {
        let (before, after) = (&lower[..start], &lower[start + old.len()..]);
        if !before.ends_with(char::is_alphanumeric) && !after.starts_with(char::is_alphanumeric) {
            line.replace_range(start..start + old.len(), new);
        }
    }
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
            ("a@ser", "user unknown", "user unknown"),
        ] {
            let mut line = reply.to_owned();
            remove(&mut line, &Address::parse_sender(address).unwrap());
            assert_eq!(line, expected);
        }
    }
}
