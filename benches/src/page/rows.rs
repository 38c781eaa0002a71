//! The cells and rows that the sections of the page share.

use std::io;

use crate::format::{grouped, number, table};
use crate::{Figures, Measure, Parameter, STANDIN, Samples};

pub const FLOOR: &str = "floor";
pub const NOT_MEASURED: &str = "not measured";
const HEADER: [&str; 6] = ["Measurement", "standin", "Best alternative", "Ratio", "Floor", "Ratio to floor"];

/// Names what the samples lack, so that an incomplete run cannot produce a page with gaps.
pub fn incomplete(samples: &Samples, what: &str) -> io::Error {
    let part = samples.part.name();
    io::Error::other(format!("the samples of `{part}` lack {what}. Run that part again without filters."))
}

pub fn required<'a>(samples: &'a Samples, measure: Measure, contender: &str) -> io::Result<&'a Figures> {
    let what = || format!("\"{}\" for {contender}", measure.label);
    samples.get(measure, contender).ok_or_else(|| incomplete(samples, &what()))
}

pub fn median(samples: &Samples, measure: Measure, contender: &str) -> io::Result<String> {
    Ok(number(required(samples, measure, contender)?.median()))
}

pub fn parameter(samples: &Samples, parameter: Parameter) -> io::Result<String> {
    let value = samples.parameters.get(&parameter);
    value.map(|value| grouped(*value)).ok_or_else(|| incomplete(samples, &format!("{parameter:?}")))
}

pub fn ratio(samples: &Samples, measure: Measure, contender: &str, reference: &str) -> String {
    samples.speedup(measure, contender, reference).map(number).unwrap_or_default()
}

/// The alternative with the best median, if any was measured.
pub fn best<'a>(samples: &'a Samples, measure: Measure, alternatives: &[&str]) -> Option<&'a str> {
    let ranking = samples.ranking(measure).into_iter();
    ranking.map(|(contender, _)| contender).find(|contender| alternatives.contains(contender))
}

/// Measures of one part, and the other systems that do the same work.
pub struct Group<'a> {
    pub samples: &'a Samples,
    pub measures: &'a [Measure],
    pub alternatives: &'a [&'a str],
}

impl Group<'_> {
    fn row(&self, measure: Measure) -> io::Result<Vec<String>> {
        let samples = self.samples;
        let mut row = vec![measure.label.to_owned(), median(samples, measure, STANDIN)?];
        row.extend(match best(samples, measure, self.alternatives) {
            Some(best) => [
                format!("{} ({best})", median(samples, measure, best)?),
                ratio(samples, measure, STANDIN, best),
            ],
            None if self.alternatives.is_empty() => Default::default(),
            None => [NOT_MEASURED.to_owned(), String::new()],
        });
        row.extend(if measure.has_floor {
            [median(samples, measure, FLOOR)?, ratio(samples, measure, STANDIN, FLOOR)]
        } else {
            Default::default()
        });
        Ok(row)
    }
}

/// A table with one row for each measure: standin, the best alternative and the floor.
pub fn comparison(groups: &[Group]) -> io::Result<String> {
    let rows = groups.iter().flat_map(|group| group.measures.iter().map(|measure| group.row(*measure)));
    Ok(table(&HEADER, &rows.collect::<io::Result<Vec<_>>>()?))
}
