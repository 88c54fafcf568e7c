//! The load generator of the benchmark in `ops/bench`, and the server that marks its floor.
//!
//! ```text
//! mxfleet-load production certificate=FILE dkim_key=FILE
//! mxfleet-load floor      certificate=FILE listen=HOST:PORT
//! ```
//!
//! The program has a single thread, to leave CPU time to the server under test.
#![expect(clippy::print_stdout, reason = "scripts read the result")]

mod client;
mod production;
mod sink;
mod text;
mod tls;

use anyhow::{Context as _, Result, bail};
use tokio::task::LocalSet;

fn main() -> Result<()> {
    let mode = std::env::args().nth(1).context("usage: mxfleet-load MODE name=value...")?;
    let tls = tls::acceptor(&option("certificate")?)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(LocalSet::new().run_until(async {
        match mode.as_str() {
            "production" => production::run(tls, &option("dkim_key")?).await,
            "floor" => Ok(sink::floor(tls, option("listen")?.parse()?).await?),
            _ => bail!("unknown mode {mode}"),
        }
    }))
}

/// The value of `name=value` on the command line.
fn option(name: &str) -> Result<String> {
    let value = |word: String| Some(word.strip_prefix(name)?.strip_prefix('=')?.to_owned());
    std::env::args().find_map(value).with_context(|| format!("{name}=... is missing"))
}
