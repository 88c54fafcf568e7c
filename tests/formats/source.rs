//! Finds the types that are stored or sent.
//!
//! These are all that can be deserialized, so that a new one cannot be forgotten, and the types of
//! their fields.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use quote::{ToTokens, format_ident, quote};
use syn::parse::ParseStream;
use syn::{
    Attribute, Fields, Ident, ImplItem, Item, ItemEnum, ItemStruct, LitInt, Token, Type, Variant,
    parse_quote,
};

use crate::outline::{Outline, SINCE, Usage};

/// The types here describe the input and output of the program, unless a format contains them.
/// `rc2.rs` reads a format that no later release writes, and has frozen data of its own.
const OTHER_PLACES: [&str; 10] = [
    "cluster/runtime/handle/",
    "cluster/state/rc2.rs",
    "cluster/util/since.rs",
    "src/cli/",
    "src/inbound/filter/",
    "src/admin/",
    "src/web/",
    "src/service/customers/mail/",
    "src/service/customers/onboarding/",
    "src/service/mx/mta_sts/",
];
/// The types here are only sent, in JSON, unless a type of another place contains them.
const SENT_PLACES: [&str; 12] = [
    "src/admin/",
    "src/delivery/client/",
    "src/delivery/health/uncounted.rs",
    "src/delivery/kept/",
    "src/delivery/queue/",
    "src/fleet/",
    "src/reports/trace/failures.rs",
    "src/reports/trace/record.rs",
    "src/service/doctor/",
    "src/service/health/",
    "src/service/probe/",
    "src/service/retention.rs",
];
/// No file uses a type of a later one of these folders.
const LAYERS: [&str; 5] = ["cluster/", "src/", "src/admin/", "src/web/", "src/cli/"];
/// The folders and names of the types whose encoding is not derived.
const WITHOUT_DERIVE: [(&str, &str); 3] = [
    ("src/spool/", "RemovalReason"),
    ("src/spool/", "StatusUpdate"),
    ("src/reports/stats/", "Values"),
];

/// Released types that have another name in Rust now, with the name that the baselines know. No
/// format contains the names of types.
const RENAMED: [(&str, &str); 6] = [
    ("CommandResult", "Outcome"),
    ("ProcessCounts", "Row"),
    ("RecipientOutcome", "Outcome"),
    ("StoreAnswer", "Outcome"),
    ("TraceStatus", "Outcome"),
    ("VersionedRow", "Row"),
];

/// All declarations, by the name of their type.
type Types = BTreeMap<String, Vec<Declarations>>;
/// The path of a file, and the name of a type that it uses.
type Mention = (String, String);

struct Declarations {
    path: String,
    outline: Outline,
    /// Whether it can be part of a format.
    is_encodable: bool,
}

/// In order of name.
pub(super) fn formats() -> Vec<(Outline, Usage)> {
    let (mut types, mut roots) = (Types::new(), Vec::<(Mention, Usage)>::new());
    for path in ["cluster", "src"].iter().flat_map(|folder| files(folder)) {
        let text = with_released_names(&std::fs::read_to_string(root().join(&path)).unwrap());
        let is_in = |places: &[&str]| places.iter().any(|place| path.starts_with(place));
        for item in items(&text) {
            roots.extend(queries(&item).map(|(name, usage)| ((path.clone(), name), usage)));
            let Some((outline, derives)) = outline(&item) else { continue };
            let name = outline.name().to_owned();
            let is_manual = WITHOUT_DERIVE.iter().any(|(at, one)| is_in(&[at]) && *one == name);
            if is_manual || derives && !is_in(&OTHER_PLACES) {
                let sent = if name == "Call" { Usage::Call } else { Usage::Answer };
                let usage = if is_in(&SENT_PLACES) { sent } else { Usage::Stored };
                roots.push(((path.clone(), name.clone()), usage));
            }
            let is_encodable = derives || is_manual || outline.line.starts_with("type ");
            let declaration = Declarations { path: path.clone(), outline, is_encodable };
            types.entry(name).or_default().push(declaration);
        }
    }
    // A type with several usages gets the first, which has the strictest rules.
    roots.sort_by_key(|(_, usage)| *usage);
    let mut formats = BTreeMap::new();
    for (mention, usage) in roots {
        for outline in with_contents(&types, mention) {
            formats.entry((outline.name(), outline)).or_insert(usage);
        }
    }
    formats.into_iter().map(|((_, outline), usage)| (outline.clone(), usage)).collect()
}

/// Gives each renamed type in a source text the name that it was released with.
fn with_released_names(source: &str) -> String {
    let is_separator = |c: char| !c.is_alphanumeric() && c != '_';
    let mut text = String::with_capacity(source.len());
    for piece in source.split_inclusive(is_separator) {
        let (word, separator) = piece.split_at(piece.trim_end_matches(is_separator).len());
        text += RENAMED.iter().find(|(now, _)| *now == word).map_or(word, |(_, released)| released);
        text += separator;
    }
    text
}

/// The type that `mention` names, and all types that it contains.
fn with_contents(types: &Types, mention: Mention) -> BTreeSet<&Outline> {
    let (mut all, mut wanted) = (BTreeSet::new(), vec![mention]);
    while let Some((path, name)) = wanted.pop() {
        let Some(namesakes) = types.get(&name) else { continue };
        for found in meanings(namesakes, &path) {
            if all.insert(&found.outline) {
                let names = field_types(&found.outline).into_iter();
                wanted.extend(names.map(|name| (found.path.clone(), name)));
            }
        }
    }
    all
}

/// What a name in the file `path` may refer to: the type in that file, or else each with that name.
fn meanings<'a>(namesakes: &'a [Declarations], path: &str) -> Vec<&'a Declarations> {
    let layer = |path: &str| LAYERS.iter().rposition(|layer| path.starts_with(layer));
    let named = namesakes.iter().filter(|found| layer(&found.path) <= layer(path));
    let (here, elsewhere): (Vec<_>, Vec<_>) = named.partition(|found| found.path == path);
    let all = if here.is_empty() { elsewhere } else { here };
    all.into_iter().filter(|found| found.is_encodable).collect()
}

fn field_types(outline: &Outline) -> Vec<String> {
    let own = outline.line.split_once(": ").map_or("", |(_, of_type)| of_type);
    let own = own.split(" #").next().unwrap().split(|c: char| !c.is_alphanumeric());
    own.map(str::to_owned).chain(outline.parts.iter().flat_map(field_types)).collect()
}

/// The types of the queries and answers of a `QueryHandler`.
fn queries(item: &Item) -> impl Iterator<Item = (String, Usage)> {
    let members = match item {
        Item::Impl(of) if of.trait_.iter().any(|(name, _)| text(name) == "QueryHandler") => {
            &*of.items
        }
        _ => &[],
    };
    members.iter().filter_map(|member| match member {
        ImplItem::Type(alias) if alias.ident == "Query" => Some((text(&alias.ty), Usage::Call)),
        ImplItem::Type(alias) => Some((text(&alias.ty), Usage::Answer)),
        _ => None,
    })
}

/// The items of a source text. The macro `tables!` yields the two enums that it stands for.
fn items(source: &str) -> Vec<Item> {
    let mut all = Vec::new();
    for item in syn::parse_file(source).unwrap().items {
        match item {
            Item::Macro(call) if text(&call.mac.path) == "tables" => {
                all.extend(call.mac.parse_body_with(tables).unwrap());
            }
            item => all.push(item),
        }
    }
    all
}

/// Reads the body of `tables!`, and treats its `since` like a field of the type `Since`.
fn tables(body: ParseStream<'_>) -> syn::Result<[Item; 2]> {
    let (_, mut commands): (ItemStruct, ItemEnum) = (body.parse()?, body.parse()?);
    let mut tables: ItemEnum = parse_quote! { enum Tables {} };
    while !body.is_empty() {
        let (number, _): (LitInt, Ident) = (body.parse()?, body.parse()?);
        let since: Option<Ident> = body.parse()?;
        let version = since.map(|_| body.parse::<LitInt>()).transpose()?.into_iter();
        let gate = quote! { #(Since<#version>)* };
        let (_, table): (Token![:], Type) = (body.parse()?, body.parse()?);
        let name = format_ident!("Table{}", number.base10_digits());
        tables.variants.push(parse_quote! { #name(#table, #gate) });
        while body.parse::<Option<Token![,]>>()?.is_some() {
            let Variant { ident, fields, .. } = body.parse()?;
            let command = fields.iter();
            commands.variants.push(parse_quote! { #ident(#(#command,)* #gate) });
        }
        body.parse::<Token![;]>()?;
    }
    Ok([commands, tables].map(|one| parse_quote! { #[derive(Deserialize)] #one }))
}

/// All types in a source text.
pub(super) fn outlines(source: &str) -> Vec<Outline> {
    items(source).iter().filter_map(outline).map(|(outline, _)| outline).collect()
}

/// The outline of a type, and whether it derives `Deserialize`.
fn outline(item: &Item) -> Option<(Outline, bool)> {
    let (outline, attributes) = match item {
        Item::Struct(one) => {
            (with_fields(format!("struct {}", one.ident), &one.attrs, &one.fields), &one.attrs)
        }
        Item::Enum(one) => {
            let line = format!("enum {}{}", one.ident, options(&one.attrs));
            (Outline { line, parts: one.variants.iter().map(variant).collect() }, &one.attrs)
        }
        Item::Type(one) => {
            let line = format!("type {} : {}", one.ident, text(&one.ty));
            (Outline { line, parts: Vec::new() }, &one.attrs)
        }
        _ => return None,
    };
    let mut derives = attributes.iter().filter(|attribute| attribute.path().is_ident("derive"));
    Some((outline, derives.any(|derive| text(derive).contains("Deserialize"))))
}

fn variant(Variant { attrs, ident, fields, .. }: &Variant) -> Outline {
    let version = attrs.iter().find_map(|attribute| {
        let text = text(attribute);
        Some(format!("{SINCE}{}", text.strip_prefix("#[strum(props(since=")?.strip_suffix("))]")?))
    });
    with_fields(format!("{ident}{}", version.unwrap_or_default()), attrs, fields)
}

fn with_fields(name: String, attributes: &[Attribute], fields: &Fields) -> Outline {
    let field = |field: &syn::Field| {
        let name = field.ident.as_ref().map_or("_".to_owned(), ToString::to_string);
        let line = format!("{name}: {}{}", text(&field.ty), options(&field.attrs));
        Outline { line, parts: Vec::new() }
    };
    let braces = if matches!(fields, Fields::Named(_)) { " {}" } else { "" };
    Outline {
        line: name + &options(attributes) + braces,
        parts: fields.iter().map(field).collect(),
    }
}

/// The attributes for serde. One that is only an alias is left out, since it changes no output.
fn options(attributes: &[Attribute]) -> String {
    let of_serde = attributes.iter().filter(|attribute| attribute.path().is_ident("serde"));
    let texts = of_serde.map(|one| one.to_token_stream().to_string().replace(' ', ""));
    let is_alias = |text: &String| text.starts_with("#[serde(alias=") && !text.contains(',');
    texts.filter(|text| !is_alias(text)).map(|text| format!(" {text}")).collect()
}

/// Without spaces and modules, which may change.
fn text(syntax: &impl ToTokens) -> String {
    let text = syntax.to_token_stream().to_string().replace(' ', "");
    let (modules, last) = text.rsplit_once("::").unwrap_or(("", &text));
    let is_name = |c: char| c.is_alphanumeric() || c == '_';
    modules.split("::").map(|piece| piece.trim_end_matches(is_name)).chain([last]).collect()
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// The Rust files below a folder, without tests.
fn files(folder: &str) -> Vec<String> {
    let names = root().join(folder).read_dir().unwrap().map(|entry| entry.unwrap().file_name());
    let paths = names.map(|name| format!("{folder}/{}", name.display()));
    let expand = |path: String| if root().join(&path).is_dir() { files(&path) } else { vec![path] };
    let is_code = |path: &String| path.ends_with(".rs") && !path.contains("/tests");
    paths.flat_map(expand).filter(is_code).collect()
}
