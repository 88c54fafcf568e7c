//! Groups the rejections of recipients that do not count for the blacklist by their wording.
//!
//! When a provider changes its replies, nothing fails visibly: its unknown recipients are just
//! never blacklisted. These counts reveal that.

use mxfleet_state::shorten_reply;
use mxfleet_util::UnixTime;
use serde::{Deserialize, Serialize};

use crate::verdict::normalize;

/// The most wordings of rejections that are counted for each domain. Only the most frequent is
/// shown.
const WORDINGS_MAX: usize = 4;
/// The length to which a sample reply is truncated, which is enough to recognize it.
const REPLY_BYTES_MAX: usize = 200;

/// A group of server replies that differ only in addresses, names and numbers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wording {
    /// A hash of the words that the replies have in common.
    pub key: u64,
    /// The first reply with this wording, without addresses.
    pub reply: String,
    /// A lower bound for the number of replies with this wording.
    pub count: u64,
    last_at: UnixTime,
}

/// The most frequent wordings among one domain's rejections that do not count for the blacklist.
#[derive(Debug, Clone, Default)]
pub(super) struct UncountedRejections(pub(super) Vec<Wording>);

impl UncountedRejections {
    pub(super) fn record(&mut self, reply: &str, now: UnixTime) {
        let key = super::hash(normalize(reply));
        if let Some(known) = self.0.iter_mut().find(|known| known.key == key) {
            (known.count, known.last_at) = (known.count + 1, now);
        } else if self.0.len() < WORDINGS_MAX {
            self.0.push(Wording { key, reply: without_addresses(reply), count: 1, last_at: now });
        } else {
            // This is the Misra-Gries algorithm: a frequent wording survives any number of rare
            // ones.
            self.0.iter_mut().for_each(|known| known.count -= 1);
            self.0.retain(|known| known.count > 0);
        }
    }

    pub(super) fn forget_before(&mut self, oldest: UnixTime) {
        self.0.retain(|known| known.last_at > oldest);
    }
}

/// Masks the mail addresses in a reply and truncates it. Permission to see a domain does not
/// include seeing who gets mail.
fn without_addresses(reply: &str) -> String {
    let words = reply.split(' ').map(|word| if word.contains('@') { "<...>" } else { word });
    shorten_reply(&words.collect::<Vec<_>>().join(" "), REPLY_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frequent_wording_is_found_among_rare_ones_whatever_it_quotes() {
        let mut uncounted = UncountedRejections::default();
        for (number, rare) in ["one", "two", "three", "four", "five", "six"].iter().enumerate() {
            uncounted.record(&format!("550 {rare}"), UnixTime::EPOCH);
            let reply =
                format!("550 <u{number}@acme.test> is gone [mx{number}.acme.test {number}]");
            uncounted.record(&reply, UnixTime::EPOCH);
        }
        let most = uncounted.0.iter().max_by_key(|wording| wording.count).unwrap();
        assert_eq!((most.reply.as_str(), most.count), ("550 <...> is gone [mx0.acme.test 0]", 5));
    }
}
