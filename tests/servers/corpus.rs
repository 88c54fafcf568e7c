//! Replies of real servers from `tests/data`, for servers that tests play. Lines end with CRLF,
//! except the last one.

const RELAY: &str = include_str!("../data/relay.tsv");
const REPLIES: &str = include_str!("../data/replies.tsv");

/// How Postfix, Exim, Amavis and others reject junk if nobody has written a text for that.
pub const UNEXPLAINED: [&str; 6] = [
    "550 5.7.1 Command rejected",
    "550 Administrative prohibition",
    "554 5.7.0 Reject, id=09721-03 - BANNED: .exe",
    "554 5.7.1 Message rejected",
    "554 5.7.1 Rejected for policy reasons",
    "550 5.7.1 Blocked by policy",
];

/// How Microsoft 365 rejects a forged From field.
pub const FAILS_DMARC: &str = "550 5.7.509 Access denied, sending domain [bank.test] does not pass \
                               DMARC verification and has a DMARC policy of reject.";

/// Rejections that name the client, SPF or DMARC.
pub fn rejections_of_relays() -> Vec<String> {
    rejections("relay_rejected")
}

/// Rejections that name the content, the sender or the mailbox, or nothing.
pub fn rejections_of_messages() -> Vec<String> {
    rejections("other_permanent")
}

/// Rejections of a mailbox that does not exist.
pub fn unknown_users() -> Vec<String> {
    replies("unknown_user")
}

/// Replies with 4xx.
pub fn deferrals() -> Vec<String> {
    replies("temporary")
}

/// The rows of `relay.tsv` with this label: label, stage and reply.
fn rejections(label: &str) -> Vec<String> {
    let rows = rows(RELAY).filter(|row| row[0] == label);
    rows.map(|row| row[2].replace("\\n", "\r\n")).collect()
}

/// The rows of `replies.tsv` with this label: code, enhanced code, text and label.
fn replies(label: &str) -> Vec<String> {
    let rows = rows(REPLIES).filter(|row| row[3] == label && !row[0].is_empty());
    rows.map(|row| row[..3].join(" ").replace("\\n", " ").replace("  ", " ")).collect()
}

fn rows(table: &str) -> impl Iterator<Item = Vec<&str>> {
    table.lines().map(|line| line.split('\t').collect())
}
