//! The letter with a login link. Pure.

use mxfleet_cluster::Customer;

use crate::service::customers::mail::{Letter, moment, paragraph};

pub(super) fn compose(
    customer: &Customer,
    service: &str,
    url: &str,
    ends_ms: u64,
    id: u128,
) -> Letter {
    let request = paragraph(&format!(
        "Somebody requested a login link to your customer page at {service}. The page shows your \
         domains, mail that is waiting for your server, and blocked recipients:"
    ));
    let validity = paragraph(&format!(
        "The link is valid until {}. Anyone with the link can open the page and unblock \
         recipients, so forward it only to people who may do that.",
        moment(ends_ms)
    ));
    let ignore = "If you did not request this, ignore this message.";
    let body =
        format!("Dear {},\n\n{request}\n\n    {url}\n\n{validity}\n\n{ignore}", customer.name);
    Letter { subject: "Your login link".to_owned(), id: format!("link-{id:032x}"), body }
}

#[cfg(test)]
mod tests {
    use mxfleet_cluster::CustomerStatus;

    use super::*;
    use crate::base::smtp::Address;

    #[test]
    fn the_link_has_a_line_of_its_own() {
        let customer = Customer {
            id: "acme".to_owned(),
            name: "Acme".to_owned(),
            contacts: Vec::new(),
            status: CustomerStatus::Active,
        };
        let url = "https://status.relay.example/customer/00";
        let letter = compose(&customer, "Example & sons", url, 1_275_264_000_000, 7);
        let [from, to] = ["support@relay.test", "ops@acme.test"]
            .map(|address| Address::parse(address, true).unwrap());
        let text = String::from_utf8(letter.render("Relay", &from, &[to], 0)).unwrap();
        for part in [
            "Message-ID: <link-00000000000000000000000000000007>\r\n",
            "Auto-Submitted: auto-generated\r\n",
            "Dear Acme,\r\n",
            "\r\n    https://status.relay.example/customer/00\r\n",
            "The link is valid until Monday, 2010-05-31 at 00:00 UTC.",
        ] {
            assert!(text.contains(part), "{part:?} is not in\n{text}");
        }
    }
}
