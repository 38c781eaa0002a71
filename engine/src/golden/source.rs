//! What serde can write, as the source has it.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// Each type, as `protocol::command::Admit`, and each variant: `protocol::command::Command::Admit`, or, where a field
/// tells which it is, `protocol::event::Event.event=peer_up`.
pub(super) fn written() -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for sources in ["src", "../core/src"] {
        collect(Path::new(sources), "", &mut found);
    }
    found
}

fn collect(dir: &Path, module: &str, found: &mut BTreeSet<String>) {
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let (path, name) = (entry.path(), entry.file_name().into_string().unwrap());
        let name = name.trim_end_matches(".rs");
        let inner = match name {
            "mod" | "lib" => module.to_owned(),
            "tests" | "golden" => continue,
            _ => format!("{module}{name}::"),
        };
        if path.is_dir() {
            collect(&path, &inner, found);
        } else {
            let text = fs::read_to_string(path).unwrap();
            let names = types(text.split("\n#[cfg(test)]\nmod tests {").next().unwrap());
            found.extend(names.into_iter().map(|name| format!("{inner}{name}")));
        }
    }
}

fn types(text: &str) -> Vec<String> {
    let code: Vec<&str> = text.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
    let code = code.join("\n");
    let by_hand = code.lines().filter(|line| line.starts_with("impl")).filter_map(|line| {
        let (_, name) = line.split_once(" Serialize for ")?;
        name.split(['<', ' ']).next().map(str::to_owned)
    });
    let derived = code.split("#[derive(").skip(1).filter_map(|rest| rest.split_once(")]\n"));
    let derived =
        derived.filter(|(traits, _)| traits.contains("Serialize")).flat_map(|(_, item)| names(item));
    let extensions = code.split("extension! {\n").skip(1).flat_map(names);
    by_hand.chain(derived).chain(extensions).collect()
}

/// The name of a type whose attributes and definition these are, and those of its variants.
fn names(item: &str) -> Vec<String> {
    let (mut lines, mut attributes) = (item.lines(), String::new());
    let head = lines.find(|line| {
        let is_head = ["struct ", "enum "].iter().any(|what| line.contains(what));
        if !is_head {
            attributes += line;
        }
        is_head
    });
    let head = head.expect("an item behind its attributes");
    let indent = head.len() - head.trim_start().len();
    let (before, name) = head.split_once("struct ").or_else(|| head.split_once("enum ")).unwrap();
    let name: String = name.chars().take_while(|c| c.is_alphanumeric()).collect();
    let mut names = vec![name.clone()];
    if head.starts_with(&format!("{before}enum ")) {
        let tag = attributes.split("tag = \"").nth(1).and_then(|rest| rest.split('"').next());
        let body = lines.take_while(|line| *line != format!("{}}}", " ".repeat(indent)));
        let variants = body.filter_map(|line| {
            let line = line.strip_prefix(&" ".repeat(indent + 4))?;
            line.starts_with(char::is_uppercase).then(|| line.split(|c: char| !c.is_alphanumeric()).next())?
        });
        let is_snake = attributes.contains("rename_all = \"snake_case\"");
        let variants = variants.map(|v| if is_snake { snake(v) } else { v.to_owned() });
        names.extend(variants.map(|variant| match tag {
            Some(tag) => format!("{name}.{tag}={variant}"),
            None => format!("{name}::{variant}"),
        }));
    }
    names
}

fn snake(variant: &str) -> String {
    let mut out = String::new();
    for c in variant.chars() {
        if c.is_uppercase() && !out.is_empty() {
            out.push('_');
        }
        out.extend(c.to_lowercase());
    }
    out
}

#[test]
fn types_and_variants_are_found_whatever_stands_around_them() {
    let text = "
#[derive(Debug)]
struct Other;
/// #[derive(Serialize)]
#[derive(Clone, Serialize)]
#[serde(from = \"x\")]
pub(crate) enum Known<'a> {
    #[serde(borrow)]
    One(&'a str),
    Two {
        Field: u8,
    },
}
    #[derive(
        serde::Serialize,
    )]
    #[serde(tag = \"kind\", rename_all = \"snake_case\")]
    enum Inner {
        OneMore,
    }
impl<A> Serialize for Hand<A> {
extension! {
    /// What is new.
    #[derive(Hash)]
    pub struct Later {
        level: u64,
    }
}
";
    let expected = ["Hand", "Known", "Known::One", "Known::Two", "Inner", "Inner.kind=one_more", "Later"];
    assert_eq!(types(text), expected);
}
