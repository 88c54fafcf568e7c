//! Decides whether SPF and DKIM are checked when a message arrives, or only if its delivery fails.

use mxfleet_state::settings::NonCustomerBounces;

use crate::smtp::{Notify, Recipient};

/// Returns whether the bounce policy needs a message to be authenticated on arrival.
///
/// Most mail is delivered at once, so a sender outside customers' domains is normally checked only
/// if the message fails. `reports_later` means that a recipient's server accepts everything and
/// sends bounces later. They go to a return path that is signed at delivery, and must already
/// encode whether the sender is notified.
pub(super) fn must_check(
    is_customer: bool,
    non_customers: NonCustomerBounces,
    reports_later: bool,
    recipients: &[Recipient],
) -> bool {
    let wants_any = |recipient: &Recipient| recipient.notify != Some(Notify::NEVER);
    let is_needed = is_customer || (reports_later && non_customers == NonCustomerBounces::Verified);
    is_needed && recipients.iter().any(wants_any)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::smtp::Address;

    fn recipient(notify: Option<Notify>) -> Recipient {
        let address = Address::parse("a@acme.test", false).unwrap();
        Recipient { notify, ..Recipient::new(address) }
    }

    #[test]
    fn mail_is_checked_on_arrival_if_the_result_is_needed_before_a_failure() {
        let (plain, never) = (recipient(None), recipient(Some(Notify::NEVER)));
        for (is_customer, non_customers, reports_later, recipients, expected) in [
            (true, NonCustomerBounces::Suppress, false, vec![never.clone(), plain.clone()], true),
            (true, NonCustomerBounces::Suppress, true, vec![never.clone()], false),
            (false, NonCustomerBounces::Suppress, true, vec![plain.clone()], false),
            (false, NonCustomerBounces::Send, true, vec![plain.clone()], false),
            (false, NonCustomerBounces::Verified, false, vec![plain.clone()], false),
            (false, NonCustomerBounces::Verified, true, vec![plain], true),
            (false, NonCustomerBounces::Verified, true, vec![never], false),
        ] {
            let found = must_check(is_customer, non_customers, reports_later, &recipients);
            assert_eq!(found, expected, "{is_customer} {non_customers:?} {reports_later}");
        }
    }
}
