//! The entry point for fuzzing the answers of filters and the header edits that they cause.

use bytes::Bytes;
use mxfleet_base::share::{Party, Pool, Resource};
use mxfleet_base::smtp::Inserter;

use super::body::BodyBuilder;
use super::edit::Changes;
use super::field::Field;
use super::header::Header;
use super::milter::{self, Modifications, Verdict};
use super::rspamd;

/// The size limit for a replacement body, set low so that short fuzz inputs reach it.
const BODY_BYTES_MAX: usize = 1000;

/// A message after the changes of a filter. All parts are dot-stuffed.
#[derive(Debug)]
pub struct Filtered {
    /// The header that the next filter would see, with our Received field.
    pub seen: Vec<u8>,
    /// The header that would be delivered.
    pub delivered: Bytes,
    /// The replacement body, if the milter sent one.
    pub body: Option<Bytes>,
}

/// Applies `answer`, which is JSON from Rspamd or packets from a milter, to the `stored` header.
/// `own` holds the fields that this relay prepends. Returns `None` if the message is not accepted.
pub fn filter(own: &str, stored: Bytes, answer: &[u8]) -> Option<Filtered> {
    let memory = Pool::new(Resource::FilterMemory, 2 * BODY_BYTES_MAX);
    let body = BodyBuilder::new(memory.portion(Party::RoleMail), BODY_BYTES_MAX as u64);
    let mut ending = Modifications { changes: Changes::default(), body };
    if answer.starts_with(b"{") {
        ending.changes = rspamd::read(answer).ok()?.changes.ok()?;
    } else if milter::read_answer(answer, &mut ending)? != Verdict::Accept {
        return None;
    }
    let mut header = Header::new(stored.clone());
    header.set_own(own);
    header.apply(ending.changes.header);
    let seen = header.fields().map(Field::stuffed).collect::<Vec<_>>().concat();
    let new = header.stored();
    let text = if new.is_changed { new.text.into() } else { stored };
    let delivered = Inserter::new(own.to_owned(), &new.insertions).insert_all(text);
    Some(Filtered { seen, delivered, body: ending.body.finish().map(|body| body.stuffed) })
}
