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

use crate::outline::Outline;

/// The types here describe the input and output of the program, unless a format contains them.
const OTHER_PLACES: [&str; 9] = [
    "cluster/runtime/handle/",
    "cluster/util/since.rs",
    "src/cli/",
    "src/inbound/filter/",
    "src/admin/",
    "src/web/",
    "src/service/customers/mail/",
    "src/service/customers/onboarding/",
    "src/service/mx/mta_sts/",
];
/// No file uses a type of a later one of these folders.
const LAYERS: [&str; 5] = ["cluster/", "src/", "src/admin/", "src/web/", "src/cli/"];
/// The spool encodes these without serde.
const WITHOUT_SERDE: [&str; 2] = ["RemovalReason", "StatusUpdate"];

struct Declarations {
    path: String,
    outline: Outline,
    /// Whether it can be part of a format.
    is_encodable: bool,
}

/// In order of name.
pub(super) fn formats() -> Vec<Outline> {
    let (mut types, mut wanted) = (BTreeMap::<String, Vec<Declarations>>::new(), Vec::new());
    for path in ["cluster", "src"].iter().flat_map(|folder| files(folder)) {
        let text = std::fs::read_to_string(root().join(&path)).unwrap();
        for item in items(&text) {
            wanted.extend(queries(&item).map(|name| (path.clone(), name)));
            let Some((outline, derives)) = outline(&item) else { continue };
            let is_manual =
                path.starts_with("src/spool/") && WITHOUT_SERDE.contains(&outline.name());
            if is_manual || derives && !OTHER_PLACES.iter().any(|place| path.starts_with(place)) {
                wanted.push((path.clone(), outline.name().to_owned()));
            }
            let is_encodable = derives || is_manual || outline.line.starts_with("type ");
            let namesakes = types.entry(outline.name().to_owned()).or_default();
            namesakes.push(Declarations { path: path.clone(), outline, is_encodable });
        }
    }
    let mut formats = BTreeSet::new();
    while let Some((path, name)) = wanted.pop() {
        let Some(namesakes) = types.get(&name) else { continue };
        for found in meanings(namesakes, &path) {
            if formats.insert((found.outline.name(), &found.outline)) {
                wanted.extend(
                    field_types(&found.outline).into_iter().map(|name| (found.path.clone(), name)),
                );
            }
        }
    }
    formats.into_iter().map(|(_, outline)| outline.clone()).collect()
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
fn queries(item: &Item) -> impl Iterator<Item = String> {
    let members = match item {
        Item::Impl(of) if of.trait_.iter().any(|(_, name, _)| text(name) == "QueryHandler") => {
            &*of.items
        }
        _ => &[],
    };
    members.iter().filter_map(|member| match member {
        ImplItem::Type(alias) => Some(text(&alias.ty)),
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
            let variants = one.variants.iter();
            let parts = variants.map(|it| with_fields(it.ident.to_string(), &it.attrs, &it.fields));
            let line = format!("enum {}{}", one.ident, options(&one.attrs));
            (Outline { line, parts: parts.collect() }, &one.attrs)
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

/// The attributes for serde.
fn options(attributes: &[Attribute]) -> String {
    let of_serde = attributes.iter().filter(|attribute| attribute.path().is_ident("serde"));
    of_serde.map(|one| format!(" {}", one.to_token_stream().to_string().replace(' ', ""))).collect()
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
