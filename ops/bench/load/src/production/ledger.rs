//! What was sent, what was accepted, and what has arrived. Pure.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use serde::Serialize;

use crate::sink::Received;

/// The first header field of each message, with its number in the ledger.
const NUMBER_FIELD: &str = "X-Load-Number: ";

/// The results of a correct verifier.
#[derive(Debug, Clone, Copy)]
pub(super) struct Results {
    pub(super) dkim_passes: bool,
    pub(super) dmarc_passes: bool,
}

/// How a message must arrive. It must also come over TLS, and be unchanged below new fields.
pub(super) struct Expected {
    pub(super) to: String,
    pub(super) server: IpAddr,
    /// `None` if they are not checked.
    pub(super) results: Option<Results>,
}

/// All messages of a run, by number.
#[derive(Default)]
pub(super) struct Ledger {
    entries: Vec<Entry>,
    /// Messages that have arrived with no known number, such as bounces.
    strays: usize,
}

struct Entry {
    /// Who is responsible for it.
    account: Rc<str>,
    expected: Expected,
    checksum: u32,
    is_accepted: bool,
    /// When it first arrived.
    arrival: Option<Instant>,
    /// It has arrived without a result of DKIM or DMARC, because DNS did not answer in time.
    is_undecided: bool,
    faults: Vec<&'static str>,
}

/// What has become of the messages of an account.
#[derive(Debug, Default, Serialize)]
pub(super) struct Balance {
    accepted: usize,
    /// Accepted messages that have not arrived yet.
    missing: usize,
    /// Messages whose results were checked, and those of them that lacked one.
    checked: usize,
    undecided: usize,
    /// What must not happen, and how often it did.
    faults: BTreeMap<&'static str, usize>,
    /// Seconds from the first arrival to that of each tenth of the messages.
    tenths: Vec<f64>,
}

impl Ledger {
    /// A message is about to be sent. Returns its number, and its text with the final dot.
    pub(super) fn add(
        &mut self,
        account: &Rc<str>,
        expected: Expected,
        header: &str,
        body: &[u8],
    ) -> (usize, Vec<u8>) {
        let number = self.entries.len();
        let text =
            [format!("{NUMBER_FIELD}{number}\r\n{header}").as_bytes(), body, b".\r\n"].concat();
        self.entries.push(Entry {
            account: Rc::clone(account),
            expected,
            checksum: crc32fast::hash(&text),
            is_accepted: false,
            arrival: None,
            is_undecided: false,
            faults: Vec::new(),
        });
        (number, text)
    }

    /// The relay has replied to the final dot with 250.
    pub(super) fn accept(&mut self, number: usize) {
        self.entries[number].is_accepted = true;
    }

    /// A customer's server has received a message.
    pub(super) fn arrive(&mut self, server: IpAddr, received: &Received<'_>, now: Instant) {
        let number =
            received.text.word_after(NUMBER_FIELD).and_then(|word| word.parse::<usize>().ok());
        match number.and_then(|number| self.entries.get_mut(number)) {
            Some(entry) => entry.arrive(server, received, now),
            None => self.strays += 1,
        }
    }

    /// How long after `start` a message has arrived.
    pub(super) fn latency(&self, number: usize, start: Instant) -> Option<Duration> {
        Some(self.entries[number].arrival? - start)
    }

    pub(super) fn balance(&self, account: &str) -> Balance {
        let (mut balance, mut times) = (Balance::default(), Vec::new());
        let mut faults = vec!["arrived without a number"; self.strays];
        for entry in self.entries.iter().filter(|entry| *entry.account == *account) {
            let has_arrived = entry.arrival.is_some();
            balance.accepted += usize::from(entry.is_accepted);
            balance.missing += usize::from(entry.is_accepted && !has_arrived);
            balance.checked += usize::from(has_arrived && entry.expected.results.is_some());
            balance.undecided += usize::from(entry.is_undecided);
            faults.extend(&entry.faults);
            faults.extend((has_arrived && !entry.is_accepted).then_some("was never accepted"));
            times.extend(entry.arrival);
        }
        faults.into_iter().for_each(|fault| *balance.faults.entry(fault).or_default() += 1);
        times.sort_unstable();
        if let Some(first) = times.first() {
            let end = |tenth: usize| times[(times.len() - 1) * tenth / 10] - *first;
            balance.tenths = (1..=10).map(|tenth| end(tenth).as_secs_f64()).collect();
        }
        balance
    }
}

impl Entry {
    fn arrive(
        &mut self,
        server: IpAddr,
        Received { to, is_tls, text }: &Received<'_>,
        now: Instant,
    ) {
        let mut checks = vec![
            (self.arrival.is_none(), "arrived again"),
            (text.checksum_from(NUMBER_FIELD) == Some(self.checksum), "was changed"),
            (*to == self.expected.to, "has other recipients"),
            (server == self.expected.server, "reached another server"),
            (*is_tls, "came without TLS"),
        ];
        if let Some(Results { dkim_passes, dmarc_passes }) = self.expected.results {
            let word = |passes| Some(if passes { "pass" } else { "fail" });
            let (dkim, dmarc) = (text.word_after("dkim="), text.word_after("dmarc="));
            // OpenDKIM writes nothing if it gets no key. DMARC may then have any result.
            let lacks_dkim = dmarc.is_some() && matches!(dkim, None | Some("temperror"));
            self.is_undecided = lacks_dkim || dmarc == Some("temperror");
            checks.push((lacks_dkim || dkim == word(dkim_passes), "has a wrong result of DKIM"));
            let is_right = self.is_undecided || dmarc == word(dmarc_passes);
            checks.push((is_right, "has a wrong result of DMARC"));
        }
        self.faults.extend(checks.into_iter().filter(|(holds, _)| !holds).map(|(_, fault)| fault));
        self.arrival.get_or_insert(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::text::Text;

    /// The balance of one accepted message that has arrived this often. The relay has replaced
    /// `from` by `to` in its server, its recipient, its TLS or its text.
    fn balance(times: usize, from: &str, to: &str) -> Balance {
        let (mut ledger, results) =
            (Ledger::default(), Some(Results { dkim_passes: true, dmarc_passes: true }));
        let expected = Expected { to: "jane".into(), server: [198, 19, 1, 1].into(), results };
        let (number, sent) =
            ledger.add(&"relay".into(), expected, "Subject: a\r\n\r\n", b"Hello\r\n");
        ledger.accept(number);
        let relayed =
            format!("Results: dkim=pass; dmarc=pass\r\n{}", str::from_utf8(&sent).unwrap());
        let [server, to, tls, relayed] =
            ["198.19.1.1", "jane", "TLS", &relayed].map(|part| part.replace(from, to));
        let mut text = Text::new(false);
        text.take(relayed.as_bytes());
        let received = Received { to: &to, is_tls: tls == "TLS", text: &text };
        (0..times).for_each(|_| ledger.arrive(server.parse().unwrap(), &received, Instant::now()));
        ledger.balance("relay")
    }

    #[test]
    fn whatever_a_relay_does_wrong_is_found() {
        assert_eq!([0, 1].map(|times| balance(times, "", "").missing), [1, 0]);
        assert!(balance(1, "", "").faults.is_empty());
        assert_eq!(balance(2, "", "").faults, [("arrived again", 1)].into());
        for (from, to, fault) in [
            ("X-Load", "X-Lost", "arrived without a number"),
            ("Subject: a\r\n", "", "was changed"),
            ("Hello", "Hallo", "was changed"),
            ("jane", "thief", "has other recipients"),
            ("1.1", "1.2", "reached another server"),
            ("TLS", "", "came without TLS"),
            ("dkim=pass", "dkim=fail", "has a wrong result of DKIM"),
            ("dmarc=pass", "dmarc=none", "has a wrong result of DMARC"),
            ("pass; dmarc=pass", "fail; dmarc=temperror", "has a wrong result of DKIM"),
        ] {
            assert_eq!(balance(1, from, to).faults, [(fault, 1)].into(), "{to}");
        }
        assert_eq!(balance(1, "dkim=pass", "").undecided, 1);
    }
}
