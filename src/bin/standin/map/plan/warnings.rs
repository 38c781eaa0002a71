//! Recognizes the habits from other tools, with which a command would succeed without doing what it seems to say.

use std::collections::BTreeSet;

use serde_bytes::ByteBuf;

use super::{CommandPlan, CommandTemplate, has_word, split_name, variable};
use crate::map::inputs::{INPUT, TaskParameter, is_reserved};

/// Replacements of GNU parallel, and words that it passes to a shell or reads itself.
const FOREIGN_NAMES: [&str; 6] = [".", "/", "//", "/.", "#", "%"];
const OPERATORS: [&str; 6] = ["|", ">", ">>", "&&", ":::", "::::"];
const NAMES_SHOWN: usize = 12;

fn mistaken_range(TaskParameter { name, values, is_further_column }: &TaskParameter) -> Option<String> {
    let (first, last) = values.get(0).to_str()?.split_once('-')?;
    let is_range = first.parse::<u64>().ok()? < last.parse().ok()?;
    (is_range && values.len() == 1 && name != INPUT && !is_further_column)
        .then(|| format!("{first}-{last} is a single value of {name}; for a range, write {first}..{last}"))
}

/// Each text between braces, unless `$` or `%` gives it to a shell or to curl.
fn in_braces(word: &[u8]) -> impl Iterator<Item = &str> {
    let starts = (0..word.len()).filter(|at| word[*at] == b'{' && !matches!(word[..*at], [.., b'$' | b'%']));
    starts.filter_map(|at| {
        let rest = &word[at + 1..];
        str::from_utf8(&rest[..rest.iter().position(|byte| *byte == b'}')?]).ok()
    })
}

/// Omits what selects a part of a path, here or in GNU parallel.
fn without_selector(text: &str) -> &str {
    let is_selector = |it: &str| it.len() > 2 && it.bytes().all(|byte| byte.is_ascii_alphabetic());
    let named = text.rsplit_once(':').filter(|(_, selector)| is_selector(selector));
    named.map_or(text.trim_end_matches(['.', '/']), |(name, _)| name)
}

/// Equal for the spellings of one heading.
fn letters(name: &str) -> String {
    name.chars().filter(char::is_ascii_alphanumeric).map(|c| c.to_ascii_lowercase()).collect()
}

/// The names of the variables that a script reads.
fn read_variables(script: &str) -> impl Iterator<Item = &str> {
    let rests = script.split('$').skip(1).map(|rest| rest.trim_start_matches('{'));
    rests.filter_map(|rest| rest.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').next())
}

impl CommandPlan {
    /// Describes what is probably a mistake.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = match &self.template {
            CommandTemplate::Shell(script) => self.script_warnings(script),
            CommandTemplate::Direct(words) => self.command_warnings(words),
        };
        warnings.extend(self.parameters.iter().filter_map(mistaken_range));
        warnings
    }

    /// Whether this text between braces is replaced, or refused.
    fn is_replaced(&self, text: &str) -> bool {
        let (name, _) = split_name(text);
        ["out", "checkpoint"].into_iter().chain(self.value_names()).any(|known| known == name)
    }

    /// Whether this text between braces differs from a replacement only in its spelling or its selector.
    fn resembles_replacement(&self, text: &str) -> bool {
        let name = without_selector(text);
        let is_heading =
            name.chars().all(|c| c.is_alphanumeric() || " -_.".contains(c)) && name.trim() == name;
        (name.is_empty() && !text.is_empty())
            || (is_heading && self.parameters.iter().any(|it| letters(&it.name) == letters(name)))
    }

    /// Whether the working directory tells the tasks apart, which only a whole value does.
    fn workdir_has_value(&self) -> bool {
        self.workdir.iter().flat_map(|dir| in_braces(dir)).any(|text| self.value_names().any(|it| it == text))
    }

    /// The columns that have been renamed, where the command or script uses their original name.
    fn shadowed_columns(&self, uses: impl Fn(&str) -> bool) -> impl Iterator<Item = (&str, &str)> {
        let renamed = self.parameters.iter().filter_map(|it| Some((it.name.strip_suffix('_')?, &*it.name)));
        renamed.filter(move |(heading, name)| is_reserved(heading) && uses(heading) && !uses(name))
    }

    fn command_warnings(&self, words: &[ByteBuf]) -> Vec<String> {
        let known = Vec::from_iter(self.parameters.iter().take(NAMES_SHOWN).map(|it| match &*it.name {
            INPUT => "{}".to_owned(),
            name => format!("{{{name}}}"),
        }));
        let mut warnings = Vec::from_iter(self.unreplaced(words).into_iter().map(|text| match text {
            _ if text == INPUT || FOREIGN_NAMES.contains(&text) => {
                format!("{{{text}}} is not replaced; see --help")
            }
            _ if without_selector(text) != text => {
                format!("{{{text}}} is not replaced; the parts of a path are :dir, :base and :stem")
            }
            _ => format!("{{{text}}} is not replaced; the values are {}", known.join(", ")),
        }));
        let shadowed = self.shadowed_columns(|name| self.mentions(name));
        warnings.extend(
            shadowed.map(|(heading, name)| format!("{{{heading}}} is not the column, which is {{{name}}}")),
        );
        let is_value = |text: &str| self.value_names().any(|name| name == split_name(text).0);
        if !self.appends_values()
            && !self.workdir_has_value()
            && !words.iter().flat_map(|it| in_braces(it)).any(is_value)
        {
            warnings.push(
                "the command gets no value of its task, because --workdir has one; if it needs one, add {:base}".into(),
            );
        }
        let has_operator =
            words.iter().any(|word| OPERATORS.iter().any(|operator| operator.as_bytes() == &word[..]));
        if has_operator || words.first().is_some_and(|word| word.contains(&b' ') && word.contains(&b'{')) {
            warnings
                .push("no shell reads the command; use --shell for shell code, and --each for values".into());
        }
        if !self.appends_values() && self.parameters.len() > 1 {
            // A sheet may have any number of other columns.
            let columns =
                self.parameters.iter().rposition(|it| it.is_further_column).map_or(0, |last| last + 1);
            let unused =
                self.parameters[columns..].iter().filter(|it| it.name != INPUT && !self.mentions(&it.name));
            warnings.extend(unused.map(|TaskParameter { name, .. }| {
                format!("the command has no {{{name}}}, so it gets that value only as {}", variable(name))
            }));
        }
        warnings
    }

    fn script_warnings(&self, script: &[u8]) -> Vec<String> {
        let mut texts = Vec::from_iter(in_braces(script));
        texts.retain(|text| *text == INPUT || self.is_replaced(text) || self.resembles_replacement(text));
        texts.sort_unstable();
        texts.dedup();
        let mut warnings = Vec::from_iter(texts.into_iter().map(|text| {
            let name = without_selector(text);
            let own =
                self.parameters.iter().find(|it| letters(&it.name) == letters(name) && !is_reserved(name));
            let variable = variable(if name.is_empty() { INPUT } else { own.map_or(name, |it| &it.name) });
            let advice = if name == text { "for that value, write" } else { "take that part from" };
            format!("--shell does not replace {{{text}}}; {advice} \"${variable}\"")
        }));
        warnings.extend(self.variable_warnings(&String::from_utf8_lossy(script)));
        let mut after_dollars = script.split(|byte| *byte == b'$').skip(1);
        let has_argument = after_dollars.any(|rest| {
            matches!(rest, [b'{', b'1'..=b'9' | b'@' | b'*', ..] | [b'1'..=b'9' | b'@' | b'*', ..])
        });
        let has_variable = script.windows(5).any(|it| it == b"TASK_");
        if warnings.is_empty()
            && self.count() > 0
            && !has_argument
            && !has_variable
            && !self.workdir_has_value()
        {
            warnings.push(
                "the script uses no value of its task, and gets no standard input; add \"$1\" to it".into(),
            );
        }
        if !self.has_output && has_word(script, b"TASK_OUT") {
            warnings.push("the script uses TASK_OUT, which is set only with --output DIR".into());
        }
        for name in [INPUT, "stem"].map(variable) {
            // A nested job inherits the variables of the outer task.
            let is_set = self.input_position().is_some() || std::env::var_os(&name).is_some();
            if !is_set && has_word(script, name.as_bytes()) {
                warnings.push(format!(
                    "the script uses {name}, which is set only with --inputs or a single --each"
                ));
            }
        }
        warnings
    }

    /// A variable that no task has is empty.
    fn variable_warnings(&self, script: &str) -> Vec<String> {
        let is_set = |name: &str| {
            let own = name.strip_prefix("TASK_").unwrap_or_default();
            let is_builtin = (is_reserved(own) || own == "CORES") && variable(own) == name;
            is_builtin
                || self.parameters.iter().any(|it| variable(&it.name) == name)
                || script.match_indices(name).any(|(at, _)| !script[..at].ends_with(['$', '{']))
                || script.contains(&format!("{name}:-"))
                || std::env::var_os(name).is_some()
        };
        let read = BTreeSet::from_iter(read_variables(script).filter(|name| name.starts_with("TASK_")));
        let known =
            Vec::from_iter(self.parameters.iter().take(NAMES_SHOWN).map(|it| variable(&it.name))).join(", ");
        let unset = read.iter().filter(|name| !known.is_empty() && !is_set(name));
        let shadowed = self.shadowed_columns(|name| read.contains(&*variable(name)));
        let unset =
            unset.map(|name| format!("the script uses {name}, which is not set; the values are in {known}"));
        let shadowed = shadowed.map(|(heading, name)| {
            format!("{} is not the column, which is {}", variable(heading), variable(name))
        });
        unset.chain(shadowed).collect()
    }

    /// The texts between braces that stay as they are, although they seem to be meant as replacements. An unknown name
    /// counts only outside of patterns and code.
    fn unreplaced<'a>(&'a self, words: &'a [ByteBuf]) -> BTreeSet<&'a str> {
        let (mut found, mut is_code) = (BTreeSet::new(), false);
        for word in words.iter().chain(&self.workdir) {
            is_code |= word.ends_with(b"awk") || word.ends_with(b"jq");
            let is_plain = !is_code && !word.iter().any(|byte| b" ([$\\".contains(byte));
            let is_name =
                |name: &str| !name.is_empty() && name.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'_');
            let is_meant = |text: &&str| {
                *text == INPUT
                    || FOREIGN_NAMES.contains(text)
                    || self.resembles_replacement(text)
                    || (is_plain && is_name(without_selector(text)))
            };
            found.extend(in_braces(word).filter(|text| !self.is_replaced(text)).filter(is_meant));
        }
        found
    }
}
