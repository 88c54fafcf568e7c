//! `mxfleet classify` and `mxfleet classify-dsn`: the classification of replies and bounces.

use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::Args;
use mxfleet_base::smtp::Stage;
use mxfleet_delivery::verdict::{classify_dsn, classify_text};
use serde::{Deserialize, Serialize};

use super::output::write_out;

/// Arguments of `mxfleet classify`.
#[derive(Debug, Args)]
#[command(
    after_help = "Each line is an SMTP reply, with \\n for its line ends, or a JSON object: \
    {\"reply\": \"550 ...\", \"stage\": \"rcpt\"}"
)]
pub(super) struct ClassifyArgs {
    /// SMTP stage of the replies: connect, banner, helo, starttls, mail, rcpt, data or final-dot
    #[arg(long, default_value = "rcpt")]
    stage: Stage,
    /// File with the replies; standard input by default
    #[arg(default_value = "-")]
    file: PathBuf,
}

/// Arguments of `mxfleet classify-dsn`.
#[derive(Debug, Args)]
pub(super) struct ClassifyDsnArgs {
    /// Files with one bounce message each
    #[arg(required = true)]
    files: Vec<PathBuf>,
}

#[derive(Deserialize)]
struct Input {
    reply: String,
    stage: Option<String>,
}

#[derive(Serialize)]
struct Output {
    class: &'static str,
    why: String,
}

#[derive(Serialize)]
struct DsnOutput<'a> {
    file: String,
    recipient: &'a str,
    class: &'static str,
    status: Option<String>,
    why: &'a str,
}

/// Classifies the SMTP reply on each input line, and prints the result as a JSON object.
pub(super) fn classify(args: &ClassifyArgs) -> anyhow::Result<()> {
    let mut input: Box<dyn BufRead> = if args.file == Path::new("-") {
        Box::new(io::stdin().lock())
    } else {
        let file = std::fs::File::open(&args.file);
        let file = file.with_context(|| format!("cannot read {}", args.file.display()))?;
        Box::new(BufReader::new(file))
    };
    let mut line = Vec::new();
    while input.read_until(b'\n', &mut line)? > 0 {
        let text = String::from_utf8_lossy(&line).into_owned();
        let (reply, stage) = parse_line(text.trim_end_matches(['\r', '\n']), args.stage)?;
        let classification = classify_text(stage, &reply);
        let output = Output { class: classification.class.as_str(), why: classification.why };
        write_out(&serde_json::to_string(&output)?)?;
        line.clear();
    }
    Ok(())
}

fn parse_line(line: &str, default: Stage) -> anyhow::Result<(String, Stage)> {
    if !line.trim_start().starts_with('{') {
        return Ok((line.to_owned(), default));
    }
    let input: Input = serde_json::from_str(line).with_context(|| line.to_owned())?;
    let stage = input.stage.map(|stage| stage.to_ascii_lowercase().parse()).transpose()?;
    Ok((input.reply, stage.unwrap_or(default)))
}

/// Classifies the bounce in each file, and prints a JSON object for each of its recipients.
pub(super) fn dsn(args: &ClassifyDsnArgs) -> anyhow::Result<()> {
    for file in &args.files {
        let bytes =
            std::fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
        for found in classify_dsn(&bytes) {
            let output = DsnOutput {
                file: file.display().to_string(),
                recipient: &found.recipient,
                class: found.class.as_str(),
                status: found.status.map(|status| status.to_string()),
                why: &found.why,
            };
            write_out(&serde_json::to_string(&output)?)?;
        }
    }
    Ok(())
}
