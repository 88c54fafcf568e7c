//! What a reader may rely on in every file, so that nobody has to ask for it in review.
//!
//! `cargo test -p tidy` needs no build of the program.
#![cfg(test)]

mod modules;
mod tasks;
mod web;

use std::path::{Path, PathBuf};

const LINES_MAX: usize = 500;

/// A source file with its path from the root.
struct Source {
    path: String,
    text: String,
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap()
}

/// Every Rust file of the repository.
fn sources() -> Vec<Source> {
    files(&["rs"])
}

/// Every file of the repository with one of these extensions.
fn files(extensions: &[&str]) -> Vec<Source> {
    files_that(|path| has_extension(path, extensions))
}

/// Every Python and shell script. Commands such as `tests/run` have no extension.
fn scripts() -> Vec<Source> {
    let is_command =
        |path: &Path| path.extension().is_none() && std::fs::read(path).unwrap().starts_with(b"#!");
    files_that(|path| has_extension(path, &["py", "sh"]) || is_command(path))
}

fn has_extension(path: &Path, extensions: &[&str]) -> bool {
    path.extension().is_some_and(|extension| extensions.iter().any(|e| *e == extension))
}

fn files_that(are_wanted: impl Fn(&Path) -> bool) -> Vec<Source> {
    let root = root();
    let mut found = Vec::new();
    walk(root, &mut found);
    found.retain(|path| are_wanted(path));
    assert!(found.len() > 10, "the walk finds the files");
    let source = |path: PathBuf| Source {
        text: std::fs::read_to_string(&path).unwrap(),
        path: path.strip_prefix(root).unwrap().display().to_string(),
    };
    found.into_iter().map(source).collect()
}

fn walk(folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy();
        if !path.is_dir() {
            found.push(path);
        } else if !name.starts_with('.') && !["target", "seeds", "mxfleet-dev"].contains(&&*name) {
            walk(&path, found);
        }
    }
}

/// Fail with all faults at once.
fn assert_none(faults: &[String]) {
    assert!(faults.is_empty(), "\n{}\n", faults.join("\n"));
}

/// Whether this file is test code; of other files, what stands before the inline tests counts.
fn is_test(source: &Source) -> bool {
    let path = &source.path;
    path.starts_with("tests/")
        || path.contains("/tests")
        || path.contains("/benches/")
        || path.ends_with("tests.rs")
}

fn without_tests(text: &str) -> impl Iterator<Item = (usize, &str)> {
    // `mod tests;` names a file of its own and ends nothing; `mod tests {` is the rest of a file.
    let inline = "#[cfg(test)]\nmod tests {";
    let code = text.find(inline).map_or(text, |at| &text[..at]);
    code.lines().enumerate()
}

#[test]
fn every_file_fits_the_head() {
    let mut faults = Vec::new();
    for source in sources().into_iter().chain(scripts()) {
        let lines = source.text.lines().count();
        if lines > LINES_MAX {
            faults.push(format!("{}: {lines} lines, at most {LINES_MAX}", source.path));
        }
    }
    assert_none(&faults);
}

#[test]
fn every_file_begins_with_its_purpose() {
    let silent = sources().into_iter().filter(|source| !source.text.starts_with("//! "));
    let faults: Vec<String> =
        silent.map(|source| format!("{}: no module doc on line 1", source.path)).collect();
    assert_none(&faults);
}

#[test]
fn nothing_is_left_undone_or_switched_off() {
    // Written in two halves, so that this file passes its own test.
    let forbidden = [
        ["todo", "!("],
        ["unimplemented", "!("],
        ["dbg", "!("],
        ["#[igno", "re"],
        ["#[should_", "panic]"],
        ["FIX", "ME"],
        ["XX", "X:"],
    ];
    let mut faults = Vec::new();
    for source in sources() {
        for (number, line) in source.text.lines().enumerate() {
            for word in forbidden.iter().map(|halves| halves.concat()) {
                if line.contains(&word) {
                    faults.push(format!("{}:{}: {word}", source.path, number + 1));
                }
            }
        }
    }
    assert_none(&faults);
}

#[test]
fn wall_time_and_chance_come_from_one_module() {
    let mut faults = Vec::new();
    for source in sources().iter().filter(|source| !is_test(source)) {
        if source.path.starts_with("src/base/system/") {
            continue;
        }
        for (number, line) in without_tests(&source.text) {
            if line.contains("SystemTime::now") || line.contains("getrandom") {
                faults.push(format!("{}:{}: {}", source.path, number + 1, line.trim()));
            }
        }
    }
    assert_none(&faults);
}

/// They are no longer maintained, so replacing them must stay easy.
#[test]
fn sled_and_bincode_each_stay_behind_one_file() {
    for (package, file) in [("sled", "src/base/store.rs"), ("bincode", "cluster/util/codec.rs")] {
        let uses = [format!("{package}::"), format!("use {package}")];
        let mut users = sources();
        users.retain(|source| uses.iter().any(|text| source.text.contains(text)));
        assert_eq!(users.iter().map(|source| &source.path).collect::<Vec<_>>(), [file]);
    }
}

/// That file bounds its depth, memory and time.
#[test]
fn mail_parser_stays_behind_one_file() {
    let mut users = sources();
    users.retain(|source| !is_test(source) && source.path.starts_with("src/"));
    users
        .retain(|source| without_tests(&source.text).any(|(_, line)| line.contains("mail_parser")));
    assert_eq!(users.iter().map(|source| &source.path).collect::<Vec<_>>(), ["src/base/mime.rs"]);
}

/// Everywhere else, a new value must come from the replicated state, which checks the version.
#[test]
fn only_decoders_bypass_the_cluster_version() {
    let allowed = [
        "cluster/state/hosts/version.rs",
        "src/reports/trace/column.rs",
        "src/spool/record.rs",
        "src/spool/ownership.rs",
    ];
    let mut users = sources();
    users.retain(|source| !is_test(source) && !allowed.contains(&source.path.as_str()));
    users.retain(|source| source.text.contains("Since") && source.text.contains("::decoded("));
    assert_none(&users.into_iter().map(|source| source.path).collect::<Vec<_>>());
}

#[test]
fn pure_stages_do_no_input_or_output() {
    let pure = [
        "src/base/smtp",
        "src/inbound/session",
        "src/delivery/schedule",
        "src/delivery/verdict",
        "cluster/state",
    ];
    let io = ["std::fs", "std::net::Tcp", "std::thread", "tokio", "Instant::now"];
    let mut faults = Vec::new();
    for source in sources().iter().filter(|source| !is_test(source)) {
        if !pure.iter().any(|stage| source.path.starts_with(stage)) {
            continue;
        }
        for (number, line) in without_tests(&source.text) {
            let code = line.split("//").next().unwrap();
            for word in io.iter().filter(|word| code.contains(**word)) {
                faults.push(format!("{}:{}: {word}", source.path, number + 1));
            }
        }
    }
    assert_none(&faults);
}

#[test]
fn modules_do_not_form_cycles() {
    let mut faults = Vec::new();
    let sources = sources();
    for folder in sources.iter().filter_map(|source| source.path.strip_suffix("lib.rs")) {
        let uses = modules::uses(&sources, folder);
        for cycle in modules::cycles(&uses) {
            faults.push(format!("{folder}: {}\n{}", cycle.modules.join(", "), cycle.reasons));
        }
    }
    assert_none(&faults);
}

#[test]
fn documents_refer_to_files_and_sections_that_exist() {
    let root = root();
    let mut faults = Vec::new();
    for document in files(&["md"]) {
        let folder = root.join(&document.path).parent().unwrap().to_path_buf();
        let links = document.text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.contains("://")) {
            let (file, section) = link.split_once('#').unwrap_or((link, ""));
            let target =
                if file.is_empty() { root.join(&document.path) } else { folder.join(file) };
            let known = section.is_empty()
                || std::fs::read_to_string(&target).is_ok_and(|text| has_section(&text, section));
            if !target.exists() || !known {
                faults.push(format!("{}: {link} does not exist", document.path));
            }
        }
        for name in document.text.split('`').skip(1).step_by(2) {
            let is_path =
                ["src/", "cluster/", "tests/", "ops/"].iter().any(|f| name.starts_with(f));
            if is_path && !name.contains(' ') && !root.join(name).exists() {
                faults.push(format!("{}: {name} does not exist", document.path));
            }
        }
    }
    assert_none(&faults);
}

/// The upgrade test builds that patch, so the examples compile.
#[test]
fn each_example_for_contributors_is_a_part_of_the_next_version() {
    let read = |path| std::fs::read_to_string(root().join(path)).unwrap();
    let (guide, patch) = (read("CONTRIBUTING.md"), read("tests/upgrade/next.patch"));
    let kept = patch.lines().filter_map(|line| line.strip_prefix(['+', ' ']));
    let patched: String = kept.map(str::trim).collect();
    let examples = guide.split("```rust\n").skip(1).filter_map(|rest| rest.split("```").next());
    let is_stale =
        |example: &&str| !patched.contains(&String::from_iter(example.lines().map(str::trim)));
    assert_none(&examples.filter(is_stale).map(str::to_owned).collect::<Vec<_>>());
}

/// Whether a document has a heading with this anchor.
fn has_section(text: &str, anchor: &str) -> bool {
    let headings = text.lines().filter_map(|line| line.split_once("# ").map(|(_, title)| title));
    let anchors = headings.map(|title| {
        let kept = title.chars().filter(|c| c.is_alphanumeric() || "-_ ".contains(*c));
        kept.collect::<String>().to_lowercase().replace(' ', "-")
    });
    anchors.into_iter().any(|known| known == anchor)
}

/// Details belong into the module that they describe.
#[test]
fn the_architecture_stays_a_map() {
    let text = std::fs::read_to_string(root().join("ARCHITECTURE.md")).unwrap();
    let words = text.split_whitespace().count();
    assert!(words <= 1500, "ARCHITECTURE.md has {words} words");
}

#[test]
fn the_lower_layers_do_not_depend_on_the_running_cluster() {
    let rules = [
        ("mxfleet-state", ["tokio", "openraft", "quinn"].as_slice()),
        ("mxfleet-base", &["openraft", "quinn"]),
        ("mxfleet-spool", &["openraft", "quinn"]),
    ];
    for (layer, forbidden) in rules {
        // Cargo may have to download the allocator, which the build of the tests leaves out.
        let tree = std::process::Command::new(env!("CARGO"))
            .args(["tree", "--locked", "--edges=normal", "--prefix=none", "--package", layer])
            .current_dir(root())
            .output()
            .unwrap();
        assert!(tree.status.success(), "{}", String::from_utf8_lossy(&tree.stderr));
        for line in String::from_utf8(tree.stdout).unwrap().lines() {
            let package = line.split(' ').next().unwrap();
            assert!(!forbidden.contains(&package), "{layer} depends on {package}");
        }
    }
}
