//! Renders pages from synthetic samples, through their files.

use super::*;
use crate::measures::{checkpoints, commits, jobs, local, pagerank, python, remote};
use crate::{Figures, Measure, Parameter, details};

/// Complete samples, in which every value is 1.
struct Fixture(Vec<Samples>);

impl Fixture {
    fn new() -> Self {
        Self(Part::ALL.map(Self::samples).into())
    }

    fn samples(part: Part) -> Samples {
        use Parameter::*;
        let contenders: &[&str] = match part {
            Part::Jobs | Part::Python | Part::Many | Part::Tells => &["standin"],
            Part::Pagerank => &["standin", "floor", "no-checkpoints", "reliable"],
            Part::Checkpoints => &["standin", "floor", "floor-large-packets"],
            Part::Remote => &["standin", "floor", "floor-apart"],
            Part::Local => &["standin", "floor"],
            Part::Commits => &["standin", "floor", "standin-follower"],
            Part::Scale => &["11", "101"],
        };
        let sizes =
            [TinyTasks, JobRounds, ShuffleMib, SlowTasks, Fits, Nodes, Supersteps, StateMib, Actors, Voters];
        let mut samples = Samples::new(part, 3, &sizes.map(|size| (size, 1024)));
        samples.conditions.commit = "abc".to_owned();
        for measure in part.measures() {
            contenders.iter().for_each(|contender| samples.add(measure.key, contender, 1.0));
        }
        samples
    }

    fn part(&mut self, part: Part) -> &mut Samples {
        self.0.iter_mut().find(|samples| samples.part == part).unwrap()
    }

    fn set(&mut self, part: Part, measure: Measure, values: &[(&str, &[f64])]) {
        let values = values.iter().map(|(name, values)| ((*name).to_owned(), Figures(values.to_vec())));
        self.part(part).figures.insert(measure.key.to_owned(), values.collect());
    }

    fn page(&self) -> io::Result<String> {
        let directory = tempfile::tempdir()?;
        self.0.iter().try_for_each(|samples| samples.save(directory.path()))?;
        page(directory.path())
    }

    fn row(&self, label: &str) -> Vec<String> {
        cells(&self.page().unwrap(), label)
    }
}

/// The cells after the first one, in the row that starts with the label.
fn cells(text: &str, label: &str) -> Vec<String> {
    let line = text.lines().find(|line| line.starts_with(&format!("| {label}"))).expect(text);
    line.trim_matches('|').split('|').skip(1).map(|cell| cell.trim().to_owned()).collect()
}

#[test]
fn a_row_names_the_best_alternative_and_a_ratio_above_one_means_faster() {
    let mut fixture = Fixture::new();
    let values: [(&str, &[f64]); 5] = [
        ("standin", &[200.0]),
        ("floor", &[400.0]),
        ("floor-apart", &[900.0]),
        ("kameo", &[50.0]),
        ("ractor-cluster", &[100.0]),
    ];
    fixture.set(Part::Remote, remote::SMALL, &values);
    fixture.set(Part::Remote, remote::LATENCY, &values);
    assert_eq!(fixture.row(remote::SMALL.label), ["200", "100 (ractor-cluster)", "2.00", "400", "0.50"]);
    assert_eq!(fixture.row(remote::LATENCY.label), ["200", "50.0 (kameo)", "0.25", "400", "2.00"]);
}

#[test]
fn recovery_shows_the_median_the_worst_and_the_fate_of_the_state() {
    let mut fixture = Fixture::new();
    fixture.set(Part::Jobs, jobs::RECOVER_WORKER, &[("standin", &[1.0, 4.0, 2.0]), ("Ray", &[15.0, 17.0])]);
    let states: [(&str, &[f64]); 3] = [("standin", &[1.0; 3]), ("Ray", &[0.0; 2]), ("Dask", &[0.0; 2])];
    fixture.set(Part::Jobs, jobs::WORKER_STATE, &states);
    let expected = [
        "2.00 (worst of 3: 4.00), state kept",
        "16.0 (worst of 2: 17.0), **state lost** in 2 of 2",
        "no answer, **actor lost**",
        "8.00 (Ray)",
    ];
    assert_eq!(fixture.row(jobs::RECOVER_WORKER.label), expected);
    assert_eq!(fixture.row(jobs::RECOVER_LEADER.label)[1], "not applicable");
}

#[test]
fn a_python_row_leaves_out_the_systems_that_lack_its_work() {
    let mut fixture = Fixture::new();
    fixture.set(Part::Python, python::TINY, &[("standin", &[1.0]), ("Ray", &[8.0]), ("Dask", &[20.0])]);
    assert_eq!(fixture.row(python::TINY.label), ["1.00", "8.00", "20.0", "8.00 (Ray)"]);
    fixture.set(Part::Python, python::GRID_SEARCH, &[("standin", &[50.0]), ("joblib", &[40.0])]);
    assert_eq!(fixture.row(python::GRID_SEARCH.label), ["50.0", "", "", "40.0", "0.80 (joblib)"]);
}

#[test]
fn pagerank_compares_each_variant_with_the_floor_and_with_the_previous_one() {
    let mut fixture = Fixture::new();
    let times: [(&str, &[f64]); 4] =
        [("floor", &[25.0]), ("no-checkpoints", &[50.0]), ("standin", &[55.0]), ("reliable", &[220.0])];
    fixture.set(Part::Pagerank, pagerank::WALL, &times);
    assert_eq!(fixture.row("standin, no checkpoints"), ["50.0", "0.50", ""]);
    assert_eq!(fixture.row("standin, a checkpoint"), ["55.0", "0.45", "+10.0% time"]);
    assert_eq!(fixture.row("standin, reliable"), ["220", "0.11", "4.00 times as long"]);
}

#[test]
fn missing_parts_and_figures_are_named_in_the_error() {
    let mut fixture = Fixture::new();
    fixture.set(Part::Local, local::TELL_1, &[("standin", &[1.0])]);
    let error = fixture.page().unwrap_err().to_string();
    assert!(error.contains("`local` lack \"Local tells, one sender (per second)\" for floor"), "{error}");

    fixture.0.retain(|samples| ![Part::Jobs, Part::Many].contains(&samples.part));
    let error = fixture.page().unwrap_err().to_string();
    assert!(error.contains("no samples of these parts: jobs, many."), "{error}");
}

#[test]
fn absent_alternatives_failed_runs_and_mixed_commits_are_disclosed() {
    let mut fixture = Fixture::new();
    fixture.part(Part::Jobs).parameters.insert(Parameter::FailedRuns, 2);
    fixture.part(Part::Jobs).conditions.commit = "def".to_owned();
    let page = fixture.page().unwrap();
    assert!(page.contains("- From another commit: jobs\n"), "{page}");
    assert!(page.contains("Failed runs, which the figures omit: 2."), "{page}");
    assert_eq!(cells(&page, commits::IN_FLIGHT_64.label)[1], "not measured");
    assert_eq!(cells(&page, jobs::TINY.label), ["1.00", "not measured", "not measured"]);
}

#[test]
fn the_page_is_short_and_has_the_headings_that_other_pages_link_to() {
    let page = Fixture::new().page().unwrap();
    let headings = Vec::from_iter(page.lines().filter_map(|line| line.strip_prefix("## ")));
    assert_eq!(
        headings.join(", "),
        "Whole jobs, Recovery, Python, PageRank, Large states, Many small actors, Messages, Durable commits, Growth, \
         Method"
    );
    assert_eq!(cells(&page, "Peers"), ["11", "101"]);
    assert!(page.lines().count() < 152, "{page}");
}

#[test]
fn the_detailed_table_starts_with_the_best_contender_and_shows_its_spread() {
    let mut fixture = Fixture::new();
    let rates: [(&str, &[f64]); 2] = [("standin", &[100.0, 150.0, 200.0]), ("floor", &[200.0, 300.0, 400.0])];
    fixture.set(Part::Checkpoints, checkpoints::SAVED, &rates);
    let text = details(fixture.part(Part::Checkpoints));
    assert_eq!(cells(&text, checkpoints::SAVED.label), ["floor", "300", "200", "400", "3", "0.50"]);
}
