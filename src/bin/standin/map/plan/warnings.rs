//! Recognizes the habits from other tools, with which a command would succeed without doing what it seems to say.

use serde_bytes::ByteBuf;

use super::{CommandPlan, CommandTemplate, has_replacement, has_word, variable};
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

    fn command_warnings(&self, words: &[ByteBuf]) -> Vec<String> {
        let foreign = FOREIGN_NAMES.iter().chain(&[INPUT]).filter(|name| self.mentions(name));
        let mut warnings =
            Vec::from_iter(foreign.map(|name| format!("{{{name}}} is not replaced; see --help")));
        warnings.extend(self.unknown_name(words).map(|name| {
            let known = Vec::from_iter(self.parameters.iter().take(NAMES_SHOWN).map(|it| match &*it.name {
                INPUT => "{}".to_owned(),
                name => format!("{{{name}}}"),
            }));
            format!("{{{name}}} is not replaced; the values are {}", known.join(", "))
        }));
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
        let own = self.parameters.iter().map(|it| it.name.as_str()).filter(|name| *name != INPUT);
        let names = ["", INPUT, "stem", "index", "out", "checkpoint"].into_iter().chain(own);
        let mut warnings = Vec::from_iter(names.filter(|name| has_replacement(script, name)).map(|name| {
            let variable = variable(if name.is_empty() { INPUT } else { name });
            format!("--shell does not replace {{{name}}}; for that value, write \"${variable}\"")
        }));
        let mut after_dollars = script.split(|byte| *byte == b'$').skip(1);
        let has_argument = after_dollars.any(|rest| {
            matches!(rest, [b'{', b'1'..=b'9' | b'@' | b'*', ..] | [b'1'..=b'9' | b'@' | b'*', ..])
        });
        let has_variable = script.windows(5).any(|it| it == b"TASK_");
        if warnings.is_empty()
            && self.count() > 0
            && !has_argument
            && !has_variable
            && !self.workdir_has_values()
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

    /// The first name in braces that has no value, unless it seems to belong to a pattern or to code.
    fn unknown_name<'a>(&self, words: &'a [ByteBuf]) -> Option<&'a str> {
        let words = words.iter().filter_map(|word| str::from_utf8(word).ok());
        let arguments = words.take_while(|word| !word.ends_with("awk") && !word.ends_with("jq"));
        let mut names = arguments
            .filter(|word| !word.contains([' ', '(', '[', '$', '\\']))
            .flat_map(|word| word.split('{').skip(1));
        let is_unknown = |name: &&str| {
            let is_name = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
            is_name
                && !(is_reserved(name) && *name != "attempt")
                && self.parameters.iter().all(|it| it.name != *name)
        };
        names.find_map(|rest| Some(rest.split_once('}')?.0.trim_end_matches(['.', '/'])).filter(is_unknown))
    }
}
