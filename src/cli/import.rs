//! `mxfleet domain import`: sends a CSV file in parts, then applies all of them at once.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use csv::{Position, StringRecord};
use mxfleet_cluster::random_id;
use serde::Deserialize;

use super::output::StatusLine;
use super::{Output, input};
use crate::interface::admin::call::Call;
use crate::interface::admin::client::{AdminClient, ClientError};
use crate::interface::admin::domains::{DomainCall, DomainOptions, NewDomain};
use crate::interface::admin::protocol::{ApiError, Changed, ErrorKind};

/// The largest part; it must fit a log entry.
const PART_ROWS: usize = 500;
const PART_BYTES: usize = 128 << 10;
/// The most invalid lines in one error.
const ERRORS_MAX: usize = 20;
/// The columns of a file; the first ones are required.
const COLUMNS: [&str; 10] = [
    "name",
    "customer",
    "route",
    "tls",
    "connections_max",
    "blacklist",
    "blacklist_threshold",
    "blacklist_window",
    "blacklist_hold",
    "verify",
];
const REQUIRED: usize = 3;
/// Attempts to send a part while the fleet has no leader.
const ATTEMPTS_MAX: usize = 4;
const PAUSE: Duration = Duration::from_secs(1);

/// The line of each domain, by its name in lower case.
type Lines = BTreeMap<String, u64>;

pub(super) fn run(file: &Path, client: &AdminClient, output: Output) -> anyhow::Result<()> {
    let (domains, lines) = read_csv(file)?;
    let total = domains.len();
    anyhow::ensure!(total > 0, "there is no domain in {}", file.display());
    let import = format!("{:032x}", client.request_id().unwrap_or_else(random_id));
    let retry = format!("`mxfleet domain import {} --request-id {import}`", file.display());
    let progress = StatusLine::new(output);
    let (mut part, mut sent) = (0, 0);
    for rows in parts(&domains) {
        sent += rows.len();
        let domains = rows.to_vec();
        let stage = DomainCall::Import { file: file.into(), import: import.clone(), part, domains };
        if let Err(error) = send(client, stage) {
            progress.end();
            let context = format!("nothing was imported; fix this, then run {retry} to continue");
            return Err(with_lines(error, &lines).context(context));
        }
        part += 1;
        progress.show(&format!("{sent} of {total} domains sent ({}%)", 100 * sent / total));
    }
    progress.end();
    let changed = send(client, DomainCall::Commit { import, parts: part });
    let changed = changed.map_err(|error| {
        let context = commit_failed(&error, &retry);
        error.context(context)
    })?;
    output.message(&changed, &format!("{total} domains read, {} changed", changed.changed))
}

/// Add line numbers to an error that names domains, one a line.
fn with_lines(error: anyhow::Error, lines: &Lines) -> anyhow::Error {
    let Some(ClientError::Api(api)) = error.downcast_ref() else { return error };
    let with_line = |text: &str| {
        let name = text.split_once(':').map_or("", |(name, _)| name);
        lines.get(name).map_or_else(|| text.to_owned(), |line| format!("line {line}: {text}"))
    };
    let error = api.error.lines().map(with_line).collect::<Vec<_>>().join("\n");
    ClientError::Api(ApiError { error, ..api.clone() }).into()
}

/// How to continue. A refused import cannot be repeated with the same ID, which returns the same
/// answer again.
fn commit_failed(error: &anyhow::Error, retry: &str) -> String {
    match kind(error) {
        None | Some(ErrorKind::Unavailable) => {
            format!("the result of the import is unknown; run {retry} to find out")
        }
        Some(_) => {
            "nothing was imported; fix this, then import the file again without --request-id"
                .to_owned()
        }
    }
}

/// The rows in parts. A repeated import must have the same parts.
fn parts(domains: &[NewDomain]) -> impl Iterator<Item = &[NewDomain]> {
    let mut rest = domains;
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fitting = rest.iter().take(PART_ROWS).take_while(|row| {
            let options = [&row.options.customer, &row.options.route, &row.options.tls];
            bytes += row.name.len();
            bytes += options.into_iter().flatten().map(String::len).sum::<usize>();
            bytes <= PART_BYTES
        });
        // A row that is too large is sent alone, and the node refuses it with the reason.
        let count = fitting.count().max(1).min(rest.len());
        let (part, more) = rest.split_at(count);
        rest = more;
        (!part.is_empty()).then_some(part)
    })
}

/// Send a call, again while the fleet has no leader. Repeated calls have no effect.
fn send(client: &AdminClient, call: DomainCall) -> anyhow::Result<Changed> {
    let call = Call::Domain(call);
    let mut attempt = 1;
    loop {
        let answer = client.call(&call);
        let kind = answer.as_ref().err().and_then(kind);
        if kind != Some(ErrorKind::Unavailable) || attempt == ATTEMPTS_MAX {
            return answer;
        }
        attempt += 1;
        std::thread::sleep(PAUSE);
    }
}

fn kind(error: &anyhow::Error) -> Option<ErrorKind> {
    match error.downcast_ref() {
        Some(ClientError::Api(error)) => Some(error.kind),
        _ => None,
    }
}

#[derive(Deserialize)]
struct Name {
    name: String,
}

/// All domains of a file, or an error with all its invalid lines.
fn read_csv(file: &Path) -> anyhow::Result<(Vec<NewDomain>, Lines)> {
    let cannot_read = || format!("cannot read {}", file.display());
    let text = input::read(file)?;
    let mut reader = reader(&text);
    let columns = reader.headers().with_context(cannot_read)?;
    let columns: StringRecord = columns.iter().map(str::to_ascii_lowercase).collect();
    check_columns(&columns).with_context(|| format!("{} was not imported", file.display()))?;
    let (mut domains, mut errors) = (Vec::new(), Vec::new());
    let mut lines = Lines::new();
    // Spreadsheets write empty rows as separators only.
    let is_empty = |record: &StringRecord| record.iter().all(str::is_empty);
    for record in reader.records().filter(|record| !record.as_ref().is_ok_and(is_empty)) {
        let row = record.and_then(|record| {
            let line = record.position().map_or(0, Position::line);
            let Name { name } = record.deserialize(Some(&columns))?;
            let options: DomainOptions = record.deserialize(Some(&columns))?;
            Ok((line, NewDomain { name, options }))
        });
        match row {
            Ok((line, domain)) => {
                match lines.entry(domain.name.to_ascii_lowercase()) {
                    Entry::Vacant(entry) => drop(entry.insert(line)),
                    Entry::Occupied(first) => errors.push(format!(
                        "line {line}: {} is already on line {}",
                        domain.name,
                        first.get()
                    )),
                }
                domains.push(domain);
            }
            Err(error) => errors.push(error.to_string()),
        }
    }
    if errors.is_empty() {
        return Ok((domains, lines));
    }
    errors.truncate(ERRORS_MAX);
    anyhow::bail!("nothing was changed; errors in {}:\n{}", file.display(), errors.join("\n"))
}

/// A reader for the separator that the first line uses. Where numbers have a decimal comma,
/// spreadsheets write semicolons.
fn reader(text: &str) -> csv::Reader<&[u8]> {
    // Excel may name the separator on a line of its own.
    let end = text.find('\n').filter(|_| text.starts_with("sep=")).unwrap_or_default();
    let text = &text[end..];
    let first = text.trim_start().lines().next().unwrap_or_default();
    let count = |separator: &u8| first.bytes().filter(|byte| byte == separator).count();
    let delimiter = [b';', b'\t', b','].into_iter().max_by_key(count).unwrap_or(b',');
    csv::ReaderBuilder::new().delimiter(delimiter).trim(csv::Trim::All).from_reader(text.as_bytes())
}

/// The values of a misspelt column would be ignored silently.
fn check_columns(columns: &StringRecord) -> anyhow::Result<()> {
    let unknown: Vec<&str> =
        columns.iter().filter(|name| !name.is_empty() && !COLUMNS.contains(name)).collect();
    let missing = COLUMNS.iter().take(REQUIRED).any(|name| !columns.iter().any(|c| c == *name));
    anyhow::ensure!(
        !missing,
        "its first line must name the columns, at least {}; the next line may then be \
         \"acme.test,acme,mail.acme.test:25\"",
        COLUMNS[..REQUIRED].join(",")
    );
    anyhow::ensure!(
        unknown.is_empty(),
        "unknown columns: {}; the valid ones are {}",
        unknown.join(","),
        COLUMNS.join(",")
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(name: usize, route: usize) -> NewDomain {
        let route = Some("x".repeat(route));
        NewDomain {
            name: format!("d{name}.test"),
            options: DomainOptions { route, ..DomainOptions::default() },
        }
    }

    #[test]
    fn the_help_names_every_column() {
        let cli = <super::super::Cli as clap::CommandFactory>::command();
        let domain = cli.find_subcommand("domain").unwrap();
        let help = domain.find_subcommand("import").unwrap().clone().render_long_help().to_string();
        for column in COLUMNS {
            assert!(help.contains(column), "{column}: {help}");
        }
    }

    #[test]
    fn an_import_of_unknown_result_is_repeated_and_a_refused_one_is_not() {
        let retry = "`mxfleet domain import x --request-id 7`";
        let refused = |error: ApiError| anyhow::Error::from(ClientError::Api(error));
        let text = commit_failed(&refused(ApiError::invalid("there is no customer acme")), retry);
        assert!(text.contains("nothing was imported") && !text.contains(retry), "{text}");
        let broken = ClientError::Response("it ended".to_owned());
        for error in [refused(ApiError::unavailable("no quorum")), broken.into()] {
            assert!(commit_failed(&error, retry).contains(retry), "{error}");
        }
    }

    #[test]
    fn errors_of_the_node_get_line_numbers() {
        let lines = Lines::from([("a.test".to_owned(), 2), ("b.test".to_owned(), 7)]);
        let refused = ApiError::invalid("a.test: no route\nb.test: no customer\nmore");
        let error = with_lines(ClientError::Api(refused).into(), &lines);
        let expected = "line 2: a.test: no route\nline 7: b.test: no customer\nmore";
        assert_eq!(error.to_string(), expected);
        assert_eq!(kind(&error), Some(ErrorKind::Invalid));
    }

    fn read(text: &str) -> Result<usize, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        read_csv(file.path()).map(|(rows, _)| rows.len()).map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn a_file_names_its_columns_and_each_domain_once() {
        assert_eq!(read("name,customer,route\na.test,acme,mx\nb.test,acme,mx\n"), Ok(2));
        assert_eq!(read("route,tls,name,customer\nmx,require,a.test,acme\n"), Ok(1));
        let of_excel =
            "\u{feff}sep=;\r\nName; Customer ;Route;\r\na.test;acme;\"mx\";\r\n;;;\r\n\r\n";
        assert_eq!(read(of_excel), Ok(1));
        for (text, why) in [
            ("", "its first line must name the columns"),
            ("a.test,acme,mx\n", "its first line must name the columns"),
            ("name,customer,route,tsl\na.test,acme,mx,require\n", "unknown columns: tsl"),
            (
                "name,customer,route\na.test,acme,mx\nA.test,acme,m:25\n",
                "line 3: A.test is already on line 2",
            ),
            ("name,customer,route\na.test,acme\n", "line: 2"),
        ] {
            let text = read(text).unwrap_err();
            assert!(text.contains(why), "{text:?}: {text}");
        }
    }

    #[test]
    fn parts_are_limited_in_rows_and_bytes_and_keep_the_order() {
        let mut rows: Vec<_> = (0..1200).map(|n| row(n, 20)).collect();
        rows.extend((1200..1300).map(|n| row(n, 5000)));
        rows.push(row(1300, 2 * PART_BYTES));
        rows.push(row(1301, 1));
        let cut: Vec<_> = parts(&rows).collect();
        assert_eq!(cut.concat(), rows);
        assert!(cut.iter().all(|part| part.len() <= PART_ROWS));
        let bytes = |part: &[NewDomain]| {
            part.iter().map(|row| row.options.route.as_ref().unwrap().len()).sum::<usize>()
        };
        let large = cut.iter().filter(|part| bytes(part) > PART_BYTES);
        assert_eq!(large.map(|part| part.len()).collect::<Vec<_>>(), [1]);
        assert_eq!(parts(&[]).count(), 0);
    }
}
