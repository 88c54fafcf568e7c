//! Lets sessions take turns.
//!
//! tokio ends the turn of a task after 128 units, but counts one for each read, which may hold over
//! a thousand commands. So sessions pay for their work, too: a turn has at most 16 commands or
//! about 64 KiB of input.

use tokio::task::coop::consume_budget;

const UNITS_PER_COMMAND: usize = 8;
const BYTES_PER_UNIT: usize = 512;

pub(super) async fn count_command() {
    consume(UNITS_PER_COMMAND).await;
}

pub(super) async fn count_bytes(bytes: usize) {
    consume(bytes / BYTES_PER_UNIT).await;
}

async fn consume(units: usize) {
    for _ in 0..units {
        consume_budget().await;
    }
}
