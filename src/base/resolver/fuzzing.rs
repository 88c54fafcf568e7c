//! The way of a response into the cache, for the fuzz targets.

use super::answer::Answer;
use super::wire;

/// The memory that the answer in a response takes in the cache; `None` if it is not usable.
pub fn cached_bytes(response: &[u8]) -> Option<usize> {
    let response = wire::parse(response).ok()?;
    let (name, kind) = response.question.clone()?;
    let mut answer = Answer::default();
    answer.add(response, name, kind);
    Some(answer.bytes())
}
