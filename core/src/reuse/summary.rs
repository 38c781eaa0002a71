//! The line in which a resume says what it does with a stage.

use std::collections::BTreeSet;

use super::Rejection;

const NAMES_SHOWN: usize = 4;

/// Advice in the terms of the user's program. `{}` stands for a name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Wording {
    /// How to declare that a parameter affects no result.
    pub ignore: String,
    /// How to compute a stage again.
    pub redo: String,
    /// Follows the line if anything is reused.
    pub note: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReuseSummary {
    pub is_loop: bool,
    pub total: usize,
    pub reused: usize,
    /// The tasks that start from their saved progress, and those that have failed.
    pub continued: usize,
    pub retried: usize,
    /// What differs in the versions that have computed the reused work.
    pub changes: BTreeSet<String>,
    /// The tasks that have stored work, but run again.
    pub redone: usize,
    pub rejected: Option<(usize, Rejection)>,
    /// The run from which a resume would take work of other code that has come further than what is continued.
    pub further_from: Option<u64>,
    /// Why the program has refused each of some results.
    pub refusals: Vec<String>,
}

/// Lists a few names, as in "a, b and 3 more".
pub fn list_names(names: &[String]) -> String {
    match names {
        [] => String::new(),
        [only] => only.clone(),
        [first @ .., last] if names.len() <= NAMES_SHOWN => format!("{} and {last}", first.join(", ")),
        _ => format!("{} and {} more", names[..NAMES_SHOWN - 1].join(", "), names.len() - NAMES_SHOWN + 1),
    }
}

fn have_changed(names: &[String]) -> String {
    format!("{} {} changed", list_names(names), if names.len() == 1 { "has" } else { "have" })
}

fn advice_to_keep(run: u64) -> String {
    format!("to keep the results, stop and set STANDIN_RESUME_FROM={run}")
}

impl Rejection {
    /// The run from which a resume takes the work, if only its code is the reason.
    pub fn kept_from(&self) -> Option<u64> {
        match self {
            Self::Code { kept_from, .. } | Self::Replaced { kept_from } => Some(*kept_from),
            Self::Ambiguous(_) | Self::Parameters(_) => None,
        }
    }

    fn explain(&self, wording: &Wording) -> String {
        let ignore =
            |names: &[String]| wording.ignore.replace("{}", names.first().map_or("", String::as_str));
        match self {
            Self::Code { names, kept_from } => {
                format!("because {}; {}", have_changed(names), advice_to_keep(*kept_from))
            }
            Self::Replaced { kept_from } => {
                format!(
                    "because the code has changed, and a later run was no resume; {}",
                    advice_to_keep(*kept_from)
                )
            }
            Self::Parameters(names) if wording.ignore.is_empty() => {
                format!("because {}", have_changed(names))
            }
            Self::Parameters(names) => {
                format!(
                    "because {}; if that affects no result, stop and {}",
                    have_changed(names),
                    ignore(names)
                )
            }
            Self::Ambiguous(names) => format!(
                "because several earlier stages match, which differ in {}; to keep the results, stop and use the same \
                 names as before",
                list_names(names)
            ),
        }
    }
}

impl ReuseSummary {
    /// Whether the line says more than how much is reused.
    pub fn has_reasons(&self) -> bool {
        let has_unused_work = self.rejected.is_some() || self.further_from.is_some();
        !self.changes.is_empty() || self.redone > 0 || has_unused_work || !self.refusals.is_empty()
    }

    /// `name` is the name of the stage.
    pub fn describe(&self, name: &str, wording: &Wording) -> String {
        let mut repeated = vec![];
        repeated.extend((self.redone > 0).then(|| (self.redone, "as requested".to_owned())));
        if !self.refusals.is_empty() {
            let mut reasons = self.refusals.clone();
            reasons.dedup();
            repeated.push((self.refusals.len(), format!("because {}", list_names(&reasons))));
        }
        repeated.extend(self.rejected.as_ref().map(|(count, why)| (*count, why.explain(wording))));
        let version = match Vec::from_iter(self.changes.iter().cloned()) {
            names if names.is_empty() => String::new(),
            names => format!(" (from an earlier version of {})", list_names(&names)),
        };
        let again = repeated.iter().map(|(count, _)| count).sum::<usize>();
        let new = self.total.saturating_sub(self.reused + self.continued + self.retried + again);
        let mut text = match &repeated[..] {
            [(_, why), ..] if self.is_loop => format!("starting again, {why}"),
            [] if self.is_loop && self.reused > 0 => format!("continuing from its stored state{version}"),
            [] if self.is_loop => "new".into(),
            [(count, why)] if *count == self.total && *count > 1 => {
                format!("computing all {count} again, {why}")
            }
            _ => {
                let retried_with = match self.reused + self.continued {
                    0 if !version.is_empty() => format!(" with saved progress{version}"),
                    _ => String::new(),
                };
                let counts = [
                    (self.reused, format!("reused{version}")),
                    (
                        self.continued,
                        format!(
                            "continued from saved progress{}",
                            if self.reused == 0 { &version } else { "" }
                        ),
                    ),
                    (new, "new".into()),
                    (self.retried, format!("to retry{retried_with}")),
                ];
                let repeated = repeated.into_iter().map(|(count, why)| (count, format!("again, {why}")));
                let parts = counts.into_iter().chain(repeated).filter(|(count, _)| *count > 0);
                Vec::from_iter(parts.map(|(count, what)| format!("{count} {what}"))).join(", ")
            }
        };
        let has_advice = self.rejected.as_ref().is_some_and(|(_, why)| why.kept_from().is_some());
        if let Some(run) = self.further_from.filter(|_| !has_advice) {
            text += &format!("; an older version may have come further; {}", advice_to_keep(run));
        }
        let note = wording.note.as_deref().filter(|_| self.reused > 0);
        text.extend(note.map(|note| format!("; {note}")));
        if note.is_some() || !self.changes.is_empty() {
            text += &format!("; to compute it again, {}", wording.redo.replace("{}", name));
        }
        text
    }
}
