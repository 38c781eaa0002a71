//! One name, one meaning: no two files of the library define types of the same name.

use std::collections::BTreeMap;

use super::{Fault, Source, before_inline_tests, expect_none, numbered, sources};

/// What peers and clients both offer: the same thing, from inside the cluster and from outside.
const OFFERED_TWICE: [&str; 3] = ["Handle", "Session", "Watcher"];

/// The name of the type that a line defines. Indented ones belong to a trait, which names them, or to one function.
fn defined(line: &str) -> Option<&str> {
    if line.starts_with(char::is_whitespace) {
        return None;
    }
    let mut words = line.split_whitespace().skip_while(|word| word.starts_with("pub"));
    let is_type = matches!(words.next()?, "struct" | "enum" | "trait" | "type" | "union");
    let name = words.next().filter(|_| is_type)?;
    name.split(|c: char| !c.is_alphanumeric()).next()
}

fn types_defined_twice(sources: &[Source]) -> Vec<Fault> {
    let mut first: BTreeMap<&str, &Source> = BTreeMap::new();
    let mut faults = Vec::new();
    for source in sources.iter().filter(|source| source.ships() && !source.is_test) {
        let lines = numbered(before_inline_tests(&source.text));
        for (n, name) in lines.filter_map(|(n, line)| Some((n, defined(line)?))) {
            let other = *first.entry(name).or_insert(source);
            if other.path != source.path && !OFFERED_TWICE.contains(&name) {
                faults.push(source.fault(n, format!("{} defines a type {name}, too", other.path)));
            }
        }
    }
    faults
}

#[test]
fn each_type_of_the_library_has_a_name_of_its_own() {
    expect_none(types_defined_twice(&sources()));
}

#[test]
fn a_second_type_of_a_name_is_found() {
    let found = |second: &str| {
        let texts = [("engine/src/a.rs", "pub(crate) struct Known<'a> {\n"), ("engine/src/b.rs", second)];
        let sources = texts.map(|(path, text)| Source::new(path.to_owned(), text.to_owned()));
        types_defined_twice(&sources).len()
    };
    assert_eq!(found("enum Known {"), 1);
    assert_eq!(found("type Known = u64;"), 1);
    assert_eq!(found("struct Unknown;\nimpl A for B {\n    type Known = u64;\n}"), 0);
    assert_eq!(found("fn f() {}\n#[cfg(test)]\nmod tests {\nstruct Known;"), 0);
}
