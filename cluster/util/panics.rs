//! Limits a panic to the work that caused it.
//!
//! A panic ends the node: half a node that goes on could answer 250 and deliver nothing. But all
//! hosts get the same commands and the same mail, so they would end together. Work that can be
//! abandoned therefore runs in [`contain`], and the program's panic hook asks [`is_contained`].

use std::cell::Cell;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::task::Poll;

thread_local! {
    static IS_CONTAINED: Cell<bool> = const { Cell::new(false) };
}

/// The error for contained work that has panicked. It omits the panic's message, which may quote
/// secrets; the panic hook has logged that.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("an internal error occurred (a panic); the log of the node has the details")]
pub struct Panic;

/// Returns whether `contain` would catch a panic of this thread now.
pub fn is_contained() -> bool {
    IS_CONTAINED.get()
}

/// Runs `work` so that a panic in it does not end the node.
///
/// # Errors
///
/// Returns [`Panic`] if `work` panics. The caller must then discard what `work` was changing.
pub fn contain<T>(work: impl FnOnce() -> T) -> Result<T, Panic> {
    with_containment(true, || catch_unwind(AssertUnwindSafe(work))).map_err(|_| Panic)
}

/// Awaits a future and catches its panic, like [`contain`]. The future is borrowed, so that a large
/// one is not stored twice.
///
/// # Errors
///
/// Returns [`Panic`] if `work` panics. The caller must then drop the future and discard what it was
/// changing.
pub async fn contain_future<F: Future>(mut work: Pin<&mut F>) -> Result<F::Output, Panic> {
    poll_fn(|context| match contain(|| work.as_mut().poll(context)) {
        Ok(polled) => polled.map(Ok),
        Err(panic) => Poll::Ready(Err(panic)),
    })
    .await
}

/// Runs a part of contained work that must not be abandoned, so that its panic ends the node.
pub fn uncontained<T>(work: impl FnOnce() -> T) -> T {
    with_containment(false, work)
}

fn with_containment<T>(is_contained: bool, work: impl FnOnce() -> T) -> T {
    let outer = IS_CONTAINED.replace(is_contained);
    let result = work();
    IS_CONTAINED.set(outer);
    result
}

/// Panics at a failpoint for which [`is_failpoint`] holds.
pub fn failpoint(name: &str, subject: impl FnOnce() -> String) {
    assert!(!is_failpoint(name, subject), "failpoint {name}");
}

/// Returns whether the environment variable `MXFLEET_FAILPOINT` is `NAME=TEXT` for this `name`, and
/// `subject` contains the text. This is never so in a release build.
pub fn is_failpoint(name: &str, subject: impl FnOnce() -> String) -> bool {
    cfg!(debug_assertions)
        && std::env::var("MXFLEET_FAILPOINT").is_ok_and(|wanted| {
            wanted.split_once('=').is_some_and(|(at, text)| at == name && subject().contains(text))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_innermost_scope_decides_and_a_panic_leaves_none_behind() {
        let scopes = contain(|| (is_contained(), uncontained(is_contained), is_contained()));
        assert_eq!(scopes, Ok((true, false, true)));
        assert_eq!(contain(|| panic!("a bug")), Err::<(), _>(Panic));
        assert!(!is_contained());
    }
}
