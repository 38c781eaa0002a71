//! The detailed table that a part prints to the terminal.

use crate::format::{number, table};
use crate::{Conditions, STANDIN, Samples};

const HEADER: [&str; 7] = ["Measurement", "Contender", "Median", "Min", "Max", "Samples", "standin's speed"];

/// Lists every contender of every measure with its spread, the best one first.
pub fn details(samples: &Samples) -> String {
    let mut rows = Vec::new();
    for &measure in samples.part.measures() {
        for (place, (contender, figures)) in samples.ranking(measure).into_iter().enumerate() {
            let (min, max) = figures.spread();
            let speedup = samples.speedup(measure, STANDIN, contender).filter(|_| contender != STANDIN);
            rows.push(vec![
                if place == 0 { measure.label.to_owned() } else { String::new() },
                contender.to_owned(),
                number(figures.median()),
                number(min),
                number(max),
                figures.0.len().to_string(),
                speedup.map(number).unwrap_or_default(),
            ]);
        }
    }
    let Conditions { date, commit, machine, load } = &samples.conditions;
    let parameters = samples.parameters.iter().map(|(name, value)| format!("{name:?} = {value}"));
    let settings = Vec::from_iter(parameters.chain(samples.versions.iter().cloned())).join(", ");
    let (part, table) = (samples.part.name(), table(&HEADER, &rows));
    format!("\n## {part}\n\n{date}, commit {commit}, {machine}, initial load {load}\n{settings}\n\n{table}")
}
