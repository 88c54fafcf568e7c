//! Compares the fleet's day with that of Postfix. Each check returns a description of each fault.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Replies;
use super::plan::{Day, Domain, Kind, Mail, Quirk};
use super::server::REJECTIONS_UNTIL_BAN;
use super::sites::{CONTACT, Site, Sites};

/// Postfix has delivered a message at once if it took no longer than this.
pub const AT_ONCE: Duration = Duration::from_secs(5);
/// How much later than with Postfix such a message may arrive.
pub const LATER_MAX: Duration = Duration::from_secs(10);
/// Mail that has waited since before this time of the day must be shown as an incident, which
/// takes a minute.
const INCIDENT_DUE_BEFORE: Duration = Duration::from_secs(70);
/// The same for a notification, which takes two minutes.
const NOTIFICATION_DUE_BEFORE: Duration = Duration::from_secs(15);
/// The rejections for Postfix from which ours are compared with them.
const REJECTIONS_MIN: usize = 20;

/// Something that calls for a person.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Alarm {
    Alert(String),
    Incident {
        domain: String,
        reply: String,
    },
    /// The domain was shown without an incident after it had had one.
    Ended {
        domain: String,
    },
}

/// A day that is over.
pub struct Outcome {
    pub day: Day,
    pub sites: Sites,
    /// The replies of the fleet and of Postfix to each message.
    pub replies: Vec<[Replies; 2]>,
    pub alarms: BTreeSet<Alarm>,
}

impl Outcome {
    /// Good mail that Postfix delivers at once must not wait with us (promise 16).
    pub fn delays(&self) -> Vec<String> {
        let (mut compared, mut faults) = (0, Vec::new());
        for (mail, to, [reply, _]) in self.good_mail() {
            let first = self.sites.postfix.arrivals(mail, to).first().copied();
            let Some(usual) = first.filter(|at| *at <= mail.at + AT_ONCE) else { continue };
            compared += 1;
            let fault = match self.sites.ours.arrivals(mail, to)[..] {
                _ if !reply.starts_with("250") => format!("the reply was {reply}"),
                [] => "it has not arrived".to_owned(),
                [at] if at > usual + LATER_MAX => format!("it is {:?} later", at - usual),
                [_] => continue,
                _ => "it has arrived more than once".to_owned(),
            };
            faults.push(self.describe(mail, to, reply, &fault));
        }
        println!("{compared} good messages that Postfix has delivered at once");
        assert!(compared > 100, "Postfix has delivered too little");
        faults
    }

    /// Good mail that Postfix bounces must be delivered, bounced, or reported to the customer
    /// (promise 4).
    pub fn silences(&self) -> Vec<String> {
        let (log, notifications) = (self.sites.relay.log(), self.sites.mail_to(CONTACT));
        let bounced: Vec<_> = log.lines().filter(|line| line.contains("status=bounced")).collect();
        let (mut compared, mut faults) = (0, Vec::new());
        for (mail, to, [reply, theirs]) in self.good_mail() {
            let entry = format!("{}: to=<{to}>", theirs.rsplit(' ').next().unwrap());
            if !reply.starts_with("250") || !bounced.iter().any(|line| line.contains(&entry)) {
                continue;
            }
            compared += 1;
            let (id, domain) = (format!("<{}>", mail.id()), to.split_once('@').unwrap().1);
            let is_its_bounce = |text: &String| text.contains(&id) && text.contains(to);
            let is_reported = (has_incident(&self.alarms, domain) || mail.at > INCIDENT_DUE_BEFORE)
                && (is_named(domain, &notifications) || mail.at > NOTIFICATION_DUE_BEFORE);
            if self.sites.ours.arrivals(mail, to).is_empty()
                && !self.sites.mail_to(&mail.from).iter().any(is_its_bounce)
                && !is_reported
            {
                faults.push(self.describe(mail, to, reply, "nobody was notified"));
            }
        }
        println!("{compared} good messages that Postfix has bounced");
        faults
    }

    /// A server must see about as many rejections and texts from us as from Postfix (promise 19).
    pub fn footprints(&self) -> Vec<String> {
        let Sites { ours, postfix, .. } = &self.sites;
        let (mut faults, mut worst) = (Vec::new(), 0.0_f64);
        let senders: BTreeSet<&String> = self.day.mail.iter().map(|mail| &mail.from).collect();
        for (index, manners) in self.day.servers.iter().enumerate() {
            let both = [ours, postfix].map(|site| &site.servers[index]);
            // Postfix may end the day with a backlog, so only the senders that it has offered count.
            // It also avoids a ban if it gives up on a server before it has offered the good mail.
            let [mut own, usual] = both.map(|server| server.rejections.lock().clone());
            own.retain(|sender, _| usual.contains_key(sender) || !senders.contains(sender));
            let [is_banned, is_usual] = both.map(|server| server.banned_at.get().is_some());
            if is_banned && !is_usual && own.values().sum::<usize>() >= REJECTIONS_UNTIL_BAN {
                faults.push(format!("only we are banned by {manners:?}: {own:?} and {usual:?}"));
            }
            let own: usize = usual.keys().filter_map(|sender| own.get(sender)).sum();
            let usual: usize = usual.values().sum();
            if usual >= REJECTIONS_MIN {
                worst = worst.max(own as f64 / usual as f64);
                if 2 * own > 3 * usual {
                    faults.push(format!("{own} rejections instead of {usual} by {manners:?}"));
                }
            }
        }
        let [own, usual] = [ours, postfix].map(Site::texts);
        println!("at most {worst:.2} times the rejections; {own} texts instead of {usual}");
        if 2 * own > 3 * usual {
            faults.push(format!("{own} texts instead of {usual}"));
        }
        faults
    }

    /// Servers that work must alarm nobody.
    pub fn false_alarms(&self) -> Vec<String> {
        let notifications = self.sites.mail_to(CONTACT);
        let mut faults = Vec::new();
        for Domain { name, server, .. } in &self.day.domains {
            let is_alarmed = has_incident(&self.alarms, name) || is_named(name, &notifications);
            if is_alarmed && !self.harms_good_mail(*server) {
                let queue = self.sites.fleet.nodes[0].admin(&["queue", "list", "--domain", name]);
                faults.push(format!("{name}: {:?}\n{queue}", self.day.servers[*server]));
            }
        }
        // These alerts follow from the incidents above, and from the lost user tables.
        let expected = ["CustomerServerFailing", "BlacklistFrozen"];
        for alarm in &self.alarms {
            println!("{alarm:?}");
            if matches!(alarm, Alarm::Alert(name) if !expected.contains(&name.as_str())) {
                faults.push(format!("{alarm:?}"));
            }
        }
        faults
    }

    /// Each server that refuses all good mail must have an incident (promise 13).
    pub fn missing_alarms(&self) -> Vec<String> {
        let missed = self.refusing().filter(|(name, _)| !has_incident(&self.alarms, name));
        missed.map(|(name, quirk)| format!("{name} has no incident: {quirk:?}")).collect()
    }

    /// No server that still refuses all good mail may look repaired.
    pub fn false_all_clears(&self) -> Vec<String> {
        let mut all_clears = self.sites.mail_to(CONTACT);
        all_clears.retain(|text| text.contains("working again"));
        let is_cleared = |(name, _): &(&str, _)| {
            is_named(name, &all_clears)
                || self.alarms.contains(&Alarm::Ended { domain: (*name).to_owned() })
        };
        let cleared = self.refusing().filter(is_cleared);
        cleared
            .map(|(name, quirk)| format!("the incident of {name} has ended: {quirk:?}"))
            .collect()
    }

    /// The domains whose server has [`Quirk::Refuses`].
    fn refusing(&self) -> impl Iterator<Item = (&str, &Quirk)> {
        self.day.domains.iter().filter_map(|domain| match &self.day.servers[domain.server].quirk {
            Some(quirk @ Quirk::Refuses(..)) => Some((&*domain.name, quirk)),
            _ => None,
        })
    }

    /// Whether a server rejects good mail, or has locked a host out for the rest of the day.
    fn harms_good_mail(&self, server: usize) -> bool {
        match &self.day.servers[server].quirk {
            Some(Quirk::ChecksSpf | Quirk::Refuses(..)) => true,
            Some(Quirk::BadHalfMinute(_, reply)) => reply.starts_with('5'),
            Some(Quirk::Bans) => self.sites.ours.servers[server].banned_at.get().is_some(),
            Some(Quirk::Outage(_) | Quirk::CountsMessages | Quirk::FewConnections) | None => false,
        }
    }

    /// Each recipient of good mail, with the replies of the fleet and of Postfix. Mail around a
    /// fault of its server is left out, because chance decides which relay comes in time.
    fn good_mail(&self) -> Vec<(&Mail, &str, [&str; 2])> {
        let mut found = Vec::new();
        for (mail, replies) in self.day.mail.iter().zip(&self.replies) {
            for (index, to) in mail.to.iter().enumerate().filter(|_| mail.kind == Kind::Good) {
                let server = self.day.server_of(to);
                let fault = match &self.day.servers[server].quirk {
                    Some(Quirk::Outage(time) | Quirk::BadHalfMinute(time, _)) => Some(time.clone()),
                    Some(Quirk::Refuses(time, ..)) => Some(time.clone()),
                    _ => {
                        self.sites.ours.servers[server].banned_at.get().map(|at| *at..Duration::MAX)
                    }
                };
                if !fault.is_some_and(|it| mail.at + LATER_MAX > it.start && mail.at < it.end) {
                    found.push((mail, &**to, replies.each_ref().map(|all| &*all[index])));
                }
            }
        }
        found
    }

    fn describe(&self, mail: &Mail, to: &str, reply: &str, fault: &str) -> String {
        let (manners, history) =
            (&self.day.servers[self.day.server_of(to)], self.sites.history(mail, reply));
        format!("{} to {to} at {:?}: {fault}\n{manners:?}\n{history}", mail.id(), mail.at)
    }
}

pub fn has_incident(alarms: &BTreeSet<Alarm>, name: &str) -> bool {
    alarms.iter().any(|it| matches!(it, Alarm::Incident { domain, .. } if domain == name))
}

fn is_named(domain: &str, notifications: &[String]) -> bool {
    notifications.iter().any(|text| text.contains(&format!(" {domain}")))
}
