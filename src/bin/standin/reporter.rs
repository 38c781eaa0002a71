//! Turns the log of a job's processes into what the user sees: each event once, in the user's terms. It has no I/O.
//!
//! The library writes an event as `standin: message (name=value, ...)`. See docs/reference/log-messages.md.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use standin::report::Report;
use tokio::time::Instant;

use crate::screen::{count, plain};

const PREFIX: &str = "standin: ";
/// Joins the lines of a Python traceback.
pub const LINE_SEPARATOR: &str = " \u{b6} ";
/// Within this time, the same words from another source describe the same event.
const SAME_EVENT: Duration = Duration::from_secs(60);
const EVENTS_REMEMBERED: usize = 1024;
/// The number of failed attempts that a run shows.
const FAILURES_SHOWN: usize = 20;
const CAUSE_CHARACTERS: usize = 400;
/// The source of the command's own notices. No host has this name.
const OWN_SOURCE: &str = "/";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TaskTotals {
    pub done: u64,
    pub reused: u64,
    pub repeated: u64,
    pub failed: u64,
}

/// What a report adds to the log.
#[derive(Debug, Default)]
pub struct ClusterFacts {
    /// The names that the user knows, by node id.
    pub hosts: BTreeMap<String, String>,
    pub totals: Option<TaskTotals>,
}

impl ClusterFacts {
    pub fn of(report: &Report) -> Self {
        let hosts = report.members.iter().filter_map(|(node, it)| Some((node.to_string(), it.host.clone()?)));
        let totals = report.job.as_ref().filter(|_| !report.job_is_stale).map(|job| TaskTotals {
            done: job.done_tasks(),
            reused: job.reused_tasks.saturating_add(job.inherited_tasks),
            repeated: job.repeated_tasks,
            failed: job.failed_tasks(),
        });
        Self { hosts: hosts.collect(), totals }
    }
}

/// The parts of the closing line that the log does not have.
#[derive(Debug, Default)]
pub struct RunSummary {
    /// Such as "the job has finished".
    pub outcome: Option<&'static str>,
    /// The hosts or processes that have died, or are unreachable.
    pub lost: Vec<String>,
    pub advice: Option<String>,
}

/// Replaces each node id in a text by the name of its host.
pub fn with_host_names(text: &str, hosts: &BTreeMap<String, String>) -> String {
    let is_separator = |c: char| !c.is_alphanumeric() && !"-_/".contains(c);
    let mut named = String::new();
    for piece in text.split_inclusive(is_separator) {
        let word = piece.trim_end_matches(is_separator);
        named +=
            &hosts.get(word).filter(|_| !word.is_empty()).map_or_else(|| word.into(), |host| plain(host));
        named += &piece[word.len()..];
    }
    named
}

/// The lines after the last frame of a Python traceback.
fn exception_lines<'a>(lines: &'a [&'a str]) -> &'a [&'a str] {
    let frame = lines.iter().rposition(|line| line.starts_with("  File \""));
    let start = frame.and_then(|frame| (frame..lines.len()).find(|at| !lines[*at].starts_with(' ')));
    &lines[start.unwrap_or(lines.len() - 1)..]
}

/// An error on one short line. Of a traceback, only the exception is shown.
pub fn short_cause(why: &str) -> String {
    // Python marks its line breaks, so an escape in its text is part of a quoted value.
    let separator = if why.contains(LINE_SEPARATOR) { LINE_SEPARATOR } else { "\\n" };
    let lines = Vec::from_iter(why.split(separator));
    let is_traceback = why.starts_with("Traceback (most recent call last)");
    let lines = if is_traceback { exception_lines(&lines) } else { &lines };
    let cause = Vec::from_iter(Vec::from_iter(lines.iter().map(|line| line.trim())).join(" | ").chars());
    match cause.len() {
        ..=CAUSE_CHARACTERS => String::from_iter(cause),
        length => {
            let (start, end) = (&cause[..CAUSE_CHARACTERS / 2], &cause[length - CAUSE_CHARACTERS / 2..]);
            format!("{} [...] {}", String::from_iter(start), String::from_iter(end))
        }
    }
}

/// One event of the library.
struct LogLine<'a> {
    message: &'a str,
    fields: Vec<(&'a str, &'a str)>,
}

/// Python's key of a large input has digests, as in `dict#bf7e...`, which tell the user nothing.
fn has_digest(input: &str) -> bool {
    input.split('#').skip(1).any(|rest| rest.bytes().take_while(u8::is_ascii_hexdigit).count() == 32)
}

/// Splits `name=rest`.
fn field_at(text: &str) -> Option<(&str, &str)> {
    let (name, rest) = text.split_at(text.find(|c: char| !c.is_ascii_lowercase() && c != '_')?);
    Some((name, rest.strip_prefix('=').filter(|_| !name.is_empty())?))
}

/// The length of the value with which this text starts.
fn value_length(text: &str) -> usize {
    let mut is_escaped = false;
    let is_closing = |(_, c): &(usize, char)| {
        let was_escaped = is_escaped;
        is_escaped = !was_escaped && *c == '\\';
        !was_escaped && *c == '"'
    };
    let quoted = text
        .strip_prefix('"')
        .and_then(|rest| rest.char_indices().find(is_closing))
        .map_or(0, |(at, _)| at + 2);
    let mut ends = text[quoted..].match_indices(", ").map(|(at, _)| quoted + at);
    ends.find(|at| field_at(&text[at + 2..]).is_some()).unwrap_or(text.len())
}

impl<'a> LogLine<'a> {
    fn parse(text: &'a str) -> Self {
        let start = text.match_indices(" (").map(|(at, _)| at).find(|at| field_at(&text[at + 2..]).is_some());
        let Some((start, inner)) = start.zip(text.strip_suffix(')')) else {
            return Self { message: text, fields: vec![] };
        };
        let (mut fields, mut rest) = (vec![], &inner[start + 2..]);
        while let Some((name, after)) = field_at(rest) {
            let (value, after) = after.split_at(value_length(after));
            fields.push((name, value));
            rest = after.strip_prefix(", ").unwrap_or_default();
        }
        Self { message: &text[..start], fields }
    }

    /// The value of a field, without its quotes.
    fn get(&self, name: &str) -> String {
        let value = self.fields.iter().find(|(other, _)| *other == name).map_or("", |(_, value)| value);
        let Some(quoted) = value.strip_prefix('"').and_then(|it| it.strip_suffix('"')) else {
            return value.into();
        };
        Vec::from_iter(quoted.split("\\\\").map(|part| part.replace("\\\"", "\""))).join("\\")
    }

    /// Omits `node`, which is the only difference between the lines of several processes.
    fn without_node(&self) -> String {
        let fields = self.fields.iter().filter(|(name, _)| !["node", "suppressed"].contains(name));
        format!("{} {:?}", self.message, Vec::from_iter(fields))
    }

    /// The task, and the cause on one short line.
    fn failure(&self) -> String {
        let cause = short_cause(&self.get("why"));
        match (self.get("stage"), self.get("task"), self.get("input")) {
            // The errors of `standin map` start with the input, unlike those of the library.
            (stage, task, input) if stage == crate::map::STAGE && cause.starts_with("it timed out") => {
                format!("task {task}, {}: {cause}", input.replace("\\t", " "))
            }
            (stage, task, _) if stage == crate::map::STAGE => format!("task {task}, {cause}"),
            (stage, task, input) if input.is_empty() || has_digest(&input) => {
                format!("task {task} of {stage}: {cause}")
            }
            (stage, task, input) => format!("task {task} of {stage}, {input}: {cause}"),
        }
    }
}

#[derive(Default)]
pub struct Reporter {
    is_verbose: bool,
    facts: ClusterFacts,
    /// Whether the totals are those of a process that has ended, which no report replaces.
    has_final_totals: bool,
    /// The events that a run shows only the first time: one for each host, and the last wait.
    shown_once: BTreeSet<String>,
    /// Why the job has failed, unless its failed tasks say so.
    reason: Option<String>,
    /// The source and the time of each recent event.
    events: BTreeMap<String, (String, Instant)>,
    failures: BTreeSet<String>,
}

impl Reporter {
    pub fn new(is_verbose: bool) -> Self {
        Self { is_verbose, ..Self::default() }
    }

    pub fn observe(&mut self, facts: ClusterFacts) {
        self.facts.hosts.extend(facts.hosts);
        if !self.has_final_totals {
            self.facts.totals = facts.totals.or(self.facts.totals);
        }
    }

    pub fn with_host_names(&self, text: &str) -> String {
        if self.is_verbose { text.into() } else { with_host_names(text, &self.facts.hosts) }
    }

    pub fn final_totals(&self) -> Option<TaskTotals> {
        self.facts.totals.filter(|_| self.has_final_totals)
    }

    fn is_new(&mut self, event: String, source: &str, now: Instant) -> bool {
        if self.events.len() >= EVENTS_REMEMBERED {
            self.events.clear();
        }
        let is_known =
            self.events.get(&event).is_some_and(|(first, at)| first != source && now < *at + SAME_EVENT);
        self.events.extend((!is_known).then(|| (event, (source.into(), now))));
        !is_known
    }

    /// Returns the lines for a message of the command itself, which may be empty.
    pub fn notice(&mut self, text: &str, now: Instant) -> String {
        let text = self.with_host_names(text);
        if let Some((label, _)) = text.split_once("] ").filter(|_| text.starts_with('[')) {
            self.is_new(format!("{label}] is down"), OWN_SOURCE, now);
        }
        let blocker = text.split_once(':').map(|(kind, _)| kind).filter(|kind| kind.starts_with("blocked ("));
        let is_shown = blocker.is_none_or(|kind| self.is_new(kind.into(), OWN_SOURCE, now));
        if is_shown || self.is_verbose { format!("{PREFIX}{text}\n") } else { String::new() }
    }

    /// Takes a line of standard error that follows `label`, such as `[worker-1] `. Returns `None` if it is the
    /// program's own, and otherwise what to print, which may be empty.
    pub fn log_line(&mut self, label: &str, line: &str, now: Instant) -> Option<String> {
        let Some(text) = line.trim_end().strip_prefix(PREFIX) else {
            // The summary has the reason.
            return (line.starts_with("Error: the job failed: ") && !self.is_verbose).then(String::new);
        };
        let shown = self.describe(label, text, now);
        Some(match shown {
            _ if self.is_verbose => format!("{label}{line}"),
            Some(text) => with_host_names(&text, &self.facts.hosts) + "\n",
            None => String::new(),
        })
    }

    /// Puts the names of the hosts into the error with which a program ends.
    pub fn program_line(&self, label: &str, line: &str) -> String {
        format!("{label}{}", if line.starts_with("Error") { self.with_host_names(line) } else { line.into() })
    }

    fn describe(&mut self, label: &str, text: &str, now: Instant) -> Option<String> {
        let line = LogLine::parse(text);
        // A task can fail before the first report arrives. In these two messages, the node is that of the process.
        if let Some(name) = label.strip_prefix('[').and_then(|rest| rest.strip_suffix("] "))
            && ["a task attempt failed", "the job has failed"].contains(&line.message)
        {
            let name = if name.parse::<u16>().is_ok() { format!("process {name}") } else { name.into() };
            self.facts.hosts.entry(line.get("node")).or_insert(name);
        }
        let (event, text) = match line.message {
            "the run has ended" => {
                let [done, reused, repeated, failed] =
                    ["done", "reused", "repeated", "failed"].map(|name| line.get(name).parse().unwrap_or(0));
                self.facts.totals = Some(TaskTotals { done, reused, repeated, failed });
                self.has_final_totals = true;
                return None;
            }
            "the job has failed" => {
                self.note_failure(&line.get("why"));
                return None;
            }
            "a task attempt failed" => return self.failure(label, "an attempt failed", &line),
            "a task has failed" => {
                let follows_attempt =
                    ["attempt ", "permanent error "].iter().any(|it| line.get("why").starts_with(it));
                return if follows_attempt { None } else { self.failure("", "a task has failed", &line) };
            }
            message if message.starts_with("a task runs again with fewer others") => {
                let text = format!(
                    "{PREFIX}{label}fewer tasks now run together, and this costs no attempt: {}",
                    line.failure()
                );
                return self.shown_once.insert(format!("{label}shortage")).then_some(text);
            }
            // The launcher's progress says so, and then the blocker.
            "some tasks cannot start" if !label.is_empty() => return None,
            message if message.starts_with("the job has ended; waiting briefly") => {
                let (absent, seconds) = (line.get("absent"), line.get("seconds"));
                let text =
                    format!("{PREFIX}waiting up to {seconds} s, in case {absent} returns for the result");
                return self.shown_once.insert("the last wait".into()).then_some(text);
            }
            "blocked" => {
                let kind = format!("blocked ({})", line.get("kind"));
                (kind.clone(), format!("{PREFIX}{kind}: {}", line.get("why")))
            }
            "a peer's lease has expired: marking it down" => {
                let host = with_host_names(&line.get("node"), &self.facts.hosts);
                let host = host.strip_prefix("process ").unwrap_or(&host);
                (
                    format!("[{host}] is down"),
                    format!("{PREFIX}[{host}] does not respond, so its lease has expired"),
                )
            }
            _ => (line.without_node(), format!("{label}{PREFIX}{text}")),
        };
        self.is_new(event, label, now).then_some(text)
    }

    fn failure(&mut self, label: &str, what: &str, line: &LogLine<'_>) -> Option<String> {
        let failure = line.failure();
        if self.failures.len() > FAILURES_SHOWN || !self.failures.insert(failure.clone()) {
            None
        } else if self.failures.len() > FAILURES_SHOWN {
            Some(format!("{PREFIX}further failed attempts are not shown; `standin tasks` has the latest"))
        } else {
            Some(format!("{PREFIX}{label}{what}: {failure}"))
        }
    }

    pub fn note_failure(&mut self, why: &str) {
        let why = why.rsplit_once(" (reported by ").map_or(why, |(why, _)| why);
        let words = Vec::from_iter(why.splitn(4, ' '));
        let is_about_tasks =
            matches!(words[..], ["task", _, "failed:", _] | [_, "task" | "tasks", _, "failed"]);
        self.reason = (!is_about_tasks).then(|| why.into());
    }

    /// Returns the closing line, or nothing if there is nothing to say.
    pub fn summarize(&self, RunSummary { outcome, lost, advice }: RunSummary) -> String {
        let mut parts = vec![];
        if let Some(TaskTotals { done, reused, repeated, failed }) =
            self.facts.totals.filter(|it| it.done + it.failed > 0)
        {
            let among =
                [(reused, "reused"), (repeated, "repeated")].into_iter().filter(|(number, _)| *number > 0);
            let among = Vec::from_iter(among.map(|(number, what)| format!("{number} {what}"))).join(", ");
            let among = if among.is_empty() { among } else { format!(" ({among})") };
            // A run that is cut short has only the numbers of its last report.
            let bound = if self.has_final_totals || outcome.is_some() { "" } else { "at least " };
            parts.push(format!("{bound}{} done{among}", count(done, "task", "tasks")));
            parts.extend((failed > 0).then(|| format!("{failed} failed")));
        }
        parts.extend((!lost.is_empty()).then(|| format!("lost [{}]", lost.join("], ["))));
        let reason = self.reason.as_ref().map(|why| with_host_names(why, &self.facts.hosts));
        let facts = Vec::from_iter(reason.into_iter().chain((!parts.is_empty()).then(|| parts.join(", "))))
            .join("; ");
        let text = match (outcome, facts.is_empty()) {
            (None, true) => return String::new(),
            (None, false) => facts,
            (Some(outcome), true) => outcome.into(),
            (Some(outcome), false) => format!("{outcome}: {facts}"),
        };
        format!("{PREFIX}{}\n", plain(&advice.map_or(text.clone(), |advice| format!("{text}; {advice}"))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reporter() -> Reporter {
        let mut reporter = Reporter::new(false);
        reporter.observe(ClusterFacts { hosts: [("node-1".into(), "h7".into())].into(), totals: None });
        reporter
    }

    #[test]
    fn an_event_is_shown_once_with_the_names_of_the_hosts() {
        let (mut reporter, now) = (reporter(), Instant::now());
        let mut show =
            |label, line: &str| reporter.log_line(label, &format!("standin: {line}\n"), now).unwrap();
        let waits = |node| format!("waiting (node={node}, absent=node-1, path=/node-1, other=node-12)");
        assert_eq!(
            show("[a] ", &waits("x")),
            "[a] standin: waiting (node=x, absent=h7, path=/node-1, other=node-12)\n"
        );
        assert_eq!(show("[b] ", &waits("y")), "");
        let failed = r#"a task attempt failed (node=n7, stage="f", task=2, input="a, b=\"", why="no, x=\"1\"\\nfile")"#;
        assert_eq!(
            show("[a] ", failed),
            "standin: [a] an attempt failed: task 2 of f, a, b=\": no, x=\"1\" | file\n"
        );
        assert_eq!(show("[b] ", failed), "");
        assert_eq!(
            show("[b] ", "blocked (node=x, kind=disk, why=node-1 is full, sadly)"),
            "standin: blocked (disk): h7 is full, sadly\n"
        );
        assert_eq!(reporter.notice("blocked (disk): node-1 is full", now), "");
        assert_eq!(reporter.log_line("[a] ", "node-1 (a=1)\n", now), None);
    }

    #[test]
    fn inputs_and_waits_are_shown_in_the_users_terms() {
        let (mut reporter, now) = (reporter(), Instant::now());
        let mut show = |line: &str| reporter.log_line("[a] ", &format!("standin: {line}\n"), now).unwrap();
        assert_eq!(
            show(
                r#"a task attempt failed (stage="map", task=2, input="b.txt", why="it timed out after 1s")"#
            ),
            "standin: [a] an attempt failed: task 2, b.txt: it timed out after 1s\n"
        );
        assert_eq!(
            show(&format!(r#"a task attempt failed (stage="f", task=2, input="dict#{:032x}", why="no")"#, 7)),
            "standin: [a] an attempt failed: task 2 of f: no\n"
        );
        assert_eq!(show(r#"some tasks cannot start (stage="f", why="no GPU")"#), "");
        let waits = "the job has ended; waiting briefly (node=x, absent=node-1, seconds=3)";
        assert_eq!(show(waits), "standin: waiting up to 3 s, in case h7 returns for the result\n");
        assert_eq!(show(waits), "");
    }

    #[test]
    fn a_traceback_is_shown_as_its_whole_exception() {
        let cause = |lines: &[&str]| {
            short_cause(&[&["Traceback (most recent call last):"], lines].concat().join(LINE_SEPARATOR))
        };
        let frame = r#"  File "a.py", line 1, in f"#;
        let chained = [frame, "KeyError: 1", "", frame, "    fit(x)", "ValueError: NaN.", "  Impute it."];
        assert_eq!(cause(&chained), "ValueError: NaN. | Impute it.");
        assert_eq!(cause(&["[...]", "KeyError: 1"]), "KeyError: 1");
    }

    #[test]
    fn the_number_of_lines_is_bounded_and_no_line_causes_a_panic() {
        let (mut reporter, now) = (reporter(), Instant::now());
        let line = |task| {
            format!(
                "standin: a task attempt failed (task={task}, input=\"\u{e9}\\\"\", why=\"{}\")",
                "\u{e9}".repeat(500)
            )
        };
        let shown = String::from_iter((0..100).filter_map(|task| reporter.log_line("", &line(task), now)));
        assert_eq!(shown.lines().count(), FAILURES_SHOWN + 1);
        for (end, _) in line(0).char_indices().take(80) {
            Reporter::new(false).log_line("", &format!("{})", &line(0)[..end]), now);
        }
    }
}
