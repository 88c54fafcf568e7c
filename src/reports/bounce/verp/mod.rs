//! VERP return paths, for domains that enable them (`domain set NAME --return-path verp`).
//!
//! Some servers accept every recipient and send a bounce later if it does not exist. These bounces
//! go to MAIL FROM, which is usually forged, and never to us. For such a domain, each recipient has
//! a transaction of its own, whose MAIL FROM is an address at this host with a [`VerpToken`]. So
//! the bounces arrive here. They are
//!
//! 1. accepted at RCPT only with a valid signature, before the token expires, and from the null
//!    sender (`policy`),
//! 2. stored in the spool like any other message, and delivered to [`VerpReceiver`],
//! 3. classified (`verdict`), and counted once as a rejection if the recipient does not exist
//!    ([`VerpRecords`]),
//! 4. forwarded to the original sender, if the bounce policy allows it. A record from before the
//!    delivery has the sender; otherwise the token has the reason why there is none.
//!
//! Everybody who receives a message can read its return path and write to it. A bounce therefore
//! counts only if it comes from one of the domain's servers, or from a client that SPF or DKIM
//! confirms. Other bounces are only forwarded. If no bounce that counts arrives within a day, the
//! message is considered accepted.

mod awaited;
mod keys;
mod processed;
mod receive;
mod records;
mod sender;
mod token;

pub use awaited::VerpDelivery;
pub use keys::{KeyError, SigningKey, ensure_key, replace_key, rotate, signing_keys};
pub use processed::ProcessedBounces;
pub use receive::VerpReceiver;
pub use records::{Sent, VerpRecords};
pub use sender::VerpSender;
pub use token::{InvalidReturnPath, VerpToken, is_verp_token};
