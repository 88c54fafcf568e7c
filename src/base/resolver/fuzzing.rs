//! An entry point for fuzzing how a DNS response is parsed for the cache.

use super::answer::Answer;
use super::wire;

/// Returns the memory that the answer in `response` would take in the cache, or `None` if the
/// response is not usable.
pub fn cached_bytes(response: &[u8]) -> Option<usize> {
    let response = wire::parse(response).ok()?;
    let (name, kind) = response.question.clone()?;
    let mut answer = Answer::default();
    answer.add(response, name, kind);
    Some(answer.heap_bytes())
}
