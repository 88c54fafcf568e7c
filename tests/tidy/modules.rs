//! Which module uses which, read from the `use` declarations and paths of the sources.

use std::collections::{BTreeMap, BTreeSet};

use super::{Source, is_test, without_tests};

/// A use of one module by another. Modules are written as paths from the crate's root, such as
/// `crate::spool::requests`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Use {
    pub(super) user: String,
    pub(super) used: String,
    /// File and line of one such use.
    pub(super) place: String,
}

impl Use {
    /// The two modules side by side in the innermost folder that has both, and that folder. None
    /// if one of them is inside the other, because a module and its submodules belong together.
    pub(super) fn siblings(&self) -> Option<(String, &str, &str)> {
        let user: Vec<&str> = self.user.split("::").collect();
        let used: Vec<&str> = self.used.split("::").collect();
        let common = user.iter().zip(&used).take_while(|(a, b)| a == b).count();
        Some((user[..common].join("::"), *user.get(common)?, *used.get(common)?))
    }
}

/// What a module imports: the names under which it can use other modules' items.
#[derive(Default)]
struct Module {
    path: String,
    imports: BTreeMap<String, String>,
    paths: Vec<(String, String)>,
}

/// All uses between the modules of the crate whose sources are in `folder`, without tests.
pub(super) fn uses(sources: &[Source], folder: &str) -> Vec<Use> {
    let modules = modules(sources, folder);
    let mut uses = BTreeMap::new();
    for module in modules.values() {
        for (path, place) in &module.paths {
            let Some(used) = resolve(&modules, module, path, 0) else { continue };
            if used != module.path {
                uses.entry((module.path.clone(), used)).or_insert_with(|| place.clone());
            }
        }
    }
    uses.into_iter().map(|((user, used), place)| Use { user, used, place }).collect()
}

fn modules(sources: &[Source], folder: &str) -> BTreeMap<String, Module> {
    let only_tests = test_modules(sources);
    let mut modules = BTreeMap::new();
    for source in sources.iter().filter(|source| !is_test(source)) {
        let Some(file) = source.path.strip_prefix(folder) else { continue };
        if file == "main.rs" || only_tests.iter().any(|test| source.path.starts_with(test)) {
            continue;
        }
        let path = module_path(file);
        let module = read(&path, source);
        modules.insert(path, module);
    }
    modules
}

/// `spool/requests.rs` is `crate::spool::requests`; `lib.rs` and `mod.rs` are their folder.
fn module_path(file: &str) -> String {
    let names = file.trim_end_matches(".rs").split('/');
    let names = names.filter(|name| !["lib", "mod"].contains(name));
    ["crate"].into_iter().chain(names).collect::<Vec<_>>().join("::")
}

/// The paths, without `.rs`, of files that are compiled for tests only.
fn test_modules(sources: &[Source]) -> Vec<String> {
    let mut found = Vec::new();
    for source in sources {
        let folder = source.path.trim_end_matches(".rs");
        let folder = folder.trim_end_matches("/lib").trim_end_matches("/mod");
        let gates = ["#[cfg(test)]\n", "feature = \"testing\"))]\n"];
        for (at, test) in gates.iter().flat_map(|gate| source.text.match_indices(gate)) {
            let declaration = source.text[at + test.len()..].lines().next().unwrap_or_default();
            let name = declaration.split("mod ").nth(1).and_then(|name| name.strip_suffix(';'));
            found.extend(name.map(|name| format!("{folder}/{name}")));
        }
    }
    found
}

fn read(path: &str, source: &Source) -> Module {
    let mut module = Module { path: path.to_owned(), ..Module::default() };
    let mut import: Option<(String, usize)> = None;
    for (number, line) in without_tests(&source.text) {
        let code = line.split("//").next().unwrap_or_default().trim();
        let opening = code.split("use ").next().unwrap_or_default();
        let opens = code.contains("use ") && (opening.is_empty() || opening.starts_with("pub"));
        if opens && import.is_none() {
            import = Some((String::new(), number));
        }
        let Some((text, first)) = &mut import else {
            let place = format!("{}:{}", source.path, number + 1);
            module.paths.extend(inline_paths(code).map(|path| (path, place.clone())));
            continue;
        };
        text.push_str(code);
        if code.ends_with(';') {
            let place = format!("{}:{}", source.path, *first + 1);
            let tree = text.split("use ").nth(1).unwrap_or_default().trim_end_matches(';');
            let mut imports = Vec::new();
            expand("", tree, &mut imports);
            for (name, target) in imports {
                module.paths.push((target.clone(), place.clone()));
                module.imports.insert(name, target);
            }
            import = None;
        }
    }
    module
}

/// Paths such as `crate::spool::Queue` in a line of code.
fn inline_paths(code: &str) -> impl Iterator<Item = String> {
    code.split(|c: char| !c.is_alphanumeric() && c != '_' && c != ':')
        .filter(|word| ["crate::", "super::", "self::"].iter().any(|root| word.starts_with(root)))
        .map(str::to_owned)
}

/// Write `a::{b, c as d}` as `(b, a::b)` and `(d, a::c)`.
fn expand(prefix: &str, tree: &str, found: &mut Vec<(String, String)>) {
    let tree = tree.trim();
    if let Some((head, group)) = tree.split_once('{') {
        let prefix = format!("{prefix}{head}");
        let (mut depth, mut start) = (0, 0);
        let group = group.strip_suffix('}').unwrap_or(group);
        for (at, c) in group.char_indices() {
            match c {
                '{' => depth += 1,
                '}' => depth -= 1,
                ',' if depth == 0 => {
                    expand(&prefix, &group[start..at], found);
                    start = at + 1;
                }
                _ => {}
            }
        }
        expand(&prefix, &group[start..], found);
    } else if !tree.is_empty() {
        let (path, alias) = tree.split_once(" as ").unwrap_or((tree, ""));
        let path = format!("{prefix}{path}");
        let path = path.trim_end_matches("::self");
        let name = path.rsplit("::").next().unwrap_or(path);
        found.push((if alias.is_empty() { name } else { alias }.to_owned(), path.to_owned()));
    }
}

/// The module in which the item at `path` is defined, also if another one exports it again.
fn resolve(
    modules: &BTreeMap<String, Module>,
    from: &Module,
    path: &str,
    depth: usize,
) -> Option<String> {
    let mut at = from;
    for (index, name) in path.split("::").enumerate() {
        let child = modules.get(&format!("{}::{name}", at.path));
        at = match (name, child) {
            ("crate", _) => modules.get("crate")?,
            ("self", _) => at,
            ("super", _) => modules.get(at.path.rsplit_once("::")?.0)?,
            (_, Some(child)) => child,
            // An item: follow the import that brings it here. Sixteen steps end a cycle.
            (_, None) => match at.imports.get(name) {
                Some(target) if depth < 16 && target != path => {
                    let found = resolve(modules, at, target, depth + 1);
                    let external = found.is_none() && index == 0;
                    return if external { None } else { found.or(Some(at.path.clone())) };
                }
                _ if index == 0 => return None,
                _ => return Some(at.path.clone()),
            },
        };
    }
    Some(at.path.clone())
}

/// Modules that use one another in a cycle.
pub(super) struct Cycle {
    pub(super) modules: Vec<String>,
    /// One line for each use that is part of it.
    pub(super) reasons: String,
}

/// All cycles between modules of the same folder.
pub(super) fn cycles(uses: &[Use]) -> Vec<Cycle> {
    let mut graph: BTreeMap<String, BTreeMap<String, &str>> = BTreeMap::new();
    for found in uses {
        let Some((folder, user, used)) = found.siblings() else { continue };
        let user = graph.entry(format!("{folder}::{user}")).or_default();
        user.entry(format!("{folder}::{used}")).or_insert(&found.place);
    }
    let reached: BTreeMap<&String, BTreeSet<&String>> =
        graph.keys().map(|module| (module, reachable(&graph, module))).collect();
    let cycle = |module: &String| {
        let others = reached[module].iter().copied();
        let back = others.filter(|other| reached.get(other).is_some_and(|r| r.contains(module)));
        back.collect::<Vec<_>>()
    };
    let found: BTreeSet<Vec<&String>> = graph.keys().map(cycle).collect();
    let found = found.into_iter().filter(|cycle| !cycle.is_empty());
    found.map(|modules| describe(&graph, &modules)).collect()
}

/// Every module that `start` uses, directly or through others.
fn reachable<'a>(
    graph: &'a BTreeMap<String, BTreeMap<String, &str>>,
    start: &str,
) -> BTreeSet<&'a String> {
    let mut reached = BTreeSet::new();
    let mut open = vec![start];
    while let Some(next) = open.pop() {
        for used in graph.get(next).into_iter().flat_map(BTreeMap::keys) {
            if reached.insert(used) {
                open.push(used);
            }
        }
    }
    reached
}

fn describe(graph: &BTreeMap<String, BTreeMap<String, &str>>, modules: &[&String]) -> Cycle {
    let mut reasons = String::new();
    for user in modules {
        for (used, place) in graph[*user].iter().filter(|(used, _)| modules.contains(used)) {
            reasons.push_str(&format!("  {place}: {user} uses {used}\n"));
        }
    }
    Cycle { modules: modules.iter().map(ToString::to_string).collect(), reasons }
}
