//! Answers that are valid until their TTL is over, and recent failures.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use hickory_proto::rr::{Name, RData, RecordType};

use super::LookupError;

/// Maximum number of cached answers.
const ENTRIES_MAX: usize = 16_384;

pub(super) type Key = (Name, RecordType);
pub(super) type Answer = Result<Vec<RData>, LookupError>;

/// An answer in the cache.
pub(super) enum Cached {
    Valid(Answer),
    Expired(Answer),
}

#[derive(Debug, Default)]
pub(super) struct Cache(Mutex<Content>);

#[derive(Debug, Default)]
struct Content {
    /// The name servers that the answers are from. Others may have other answers.
    servers: Vec<SocketAddr>,
    answers: HashMap<Key, (Instant, Answer)>,
}

impl Cache {
    pub(super) fn get(&self, servers: &[SocketAddr], key: &Key) -> Option<Cached> {
        let content = self.content_of(servers);
        let (until, answer) = content.answers.get(key)?;
        let answer = answer.clone();
        Some(if Instant::now() < *until { Cached::Valid(answer) } else { Cached::Expired(answer) })
    }

    pub(super) fn insert(&self, servers: &[SocketAddr], key: Key, answer: Answer, ttl: Duration) {
        let (mut content, now) = (self.content_of(servers), Instant::now());
        let answers = &mut content.answers;
        if answers.len() >= ENTRIES_MAX {
            answers.retain(|_, (until, _)| now < *until);
        }
        if answers.len() >= ENTRIES_MAX {
            answers.clear();
        }
        answers.insert(key, (now + ttl, answer));
    }

    /// The content, which is empty after the name servers have changed.
    fn content_of(&self, servers: &[SocketAddr]) -> MutexGuard<'_, Content> {
        let mut content = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if content.servers != servers {
            *content = Content { servers: servers.to_vec(), answers: HashMap::new() };
        }
        content
    }
}
