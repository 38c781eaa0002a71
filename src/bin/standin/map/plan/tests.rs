use super::*;
use crate::map::inputs::InputList;

pub fn plan(command: &str, inputs: Option<&str>, each: &[&str]) -> Result<CommandPlan, String> {
    let inputs = inputs.map(|lines| TaskParameter::inputs(InputList::read(lines.as_bytes(), false).unwrap()));
    let parameters = inputs.into_iter().chain(each.iter().map(|it| TaskParameter::parse(it).unwrap()));
    let template = CommandTemplate::direct(&Vec::from_iter(command.split(' ').map(OsString::from)));
    CommandPlan::new(template, parameters.collect(), false, None, TaskLimits::default())
}

fn lines(plan: &CommandPlan) -> Vec<String> {
    let paths = AttemptPaths { out: "O".as_ref(), checkpoint: "C".as_ref() };
    (0..plan.count())
        .map(|index| plan.words(index, &paths).join("|".as_ref()).display().to_string())
        .collect()
}

#[test]
fn a_replacement_stays_in_its_argument_and_is_not_replaced_again() {
    let plan =
        plan("x {}:{stem} {index}{checkpoint} {print} ${index} {input} {{}}", Some("d/a {index}.b.c"), &[]);
    let expected = "x|d/a {index}.b.c:a {index}.b|0C|{print}|${index}|{input}|{d/a {index}.b.c}";
    assert_eq!(lines(&plan.unwrap()), [expected]);
}

#[test]
fn combinations_are_in_the_order_of_nested_loops_and_unused_values_are_appended() {
    let all = plan("x {checkpoint}", Some("a\nb"), &["n=1..2"]).unwrap();
    assert_eq!(lines(&all), ["x|C|a|1", "x|C|a|2", "x|C|b|1", "x|C|b|2"]);
    assert_eq!(all.describe(2), "b n=1");
    assert_eq!(lines(&plan("x {} {n}", None, &["n=7"]).unwrap()), ["x|7|7"]);
    let misspelled = plan("x {rat} {seed}", None, &["rate=1", "seed=2"]).unwrap();
    let unused = "the command has no {rate}, so it gets that value only as TASK_RATE";
    assert_eq!(misspelled.warnings(), ["{rat} is not replaced; the values are {rate}, {seed}", unused]);
}

#[test]
fn habits_from_gnu_parallel_cause_a_warning() {
    for (command, count) in [
        ("x {.} {/}", 2),
        ("x {} > y", 1),
        ("x ::: a", 1),
        ("awk {print} a>b", 0),
        ("x {2} {1}", 2),
        ("x o/{sample}.txt {}", 1),
        ("grep [0-9]{3} {}", 0),
    ] {
        assert_eq!(plan(command, Some("a"), &[]).unwrap().warnings().len(), count, "{command}");
    }
}

#[test]
fn a_command_that_cannot_work_is_refused() {
    let (pipe, _writer) = io::pipe().unwrap();
    let with_pipe = format!("x --patterns=/dev/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&pipe));
    for (command, each, advice) in [
        ("x {out}", &["a=1"][..], "add --output"),
        ("x {}", &["a=1", "b=1"], "a single --each"),
        (&with_pipe, &["a=1..2"], "is a pipe"),
        ("x", &["a=1", "A=2"], "given twice"),
        ("x", &["a=1..1000", "b=1..1000", "c=1..1000"], "more than 100000000 tasks"),
    ] {
        assert!(plan(command, None, each).unwrap_err().contains(advice), "{advice}");
    }
}

#[test]
fn the_digest_is_stable_and_covers_the_command_and_the_inputs() {
    let digest = |command, inputs| plan(command, Some(inputs), &["n=1"]).unwrap().digest;
    assert_eq!(digest("x {}", "a\nb"), "8191baa840ec8f732ea12ba1365dcdc3");
    assert_eq!(digest("x {}", "a\r\n\r\nb\r\n"), digest("x {}", "a\nb"));
    for other in [digest("y {}", "a\nb"), digest("x {}", "ab"), digest("x {}", "b\na")] {
        assert_ne!(other, digest("x {}", "a\nb"));
    }
}

#[test]
fn a_name_without_a_value_causes_a_warning() {
    assert_eq!(plan("x {input} {n}", Some("a"), &["n=1"]).unwrap().warnings().len(), 1);
    for (script, has_output, count) in
        [("cd $TASK_OUT/a", false, 1), ("cd $TASK_OUT/a", true, 0), ("cd $TASK_OUTER", false, 0)]
    {
        let template = CommandTemplate::shell(script.as_ref());
        let plan = CommandPlan::new(template, vec![], has_output, None, TaskLimits::default());
        assert_eq!(plan.unwrap().warnings().len(), count, "{script}");
    }
}

#[test]
fn a_script_without_a_value_and_a_range_with_a_dash_cause_a_warning() {
    for (script, each, count) in
        [("wc -l", "n=1", 1), ("wc -l <\"$1\"", "n=1-3", 1), ("wc ${1%.x}", "n=2024-01", 0)]
    {
        let (template, each) = (CommandTemplate::shell(script.as_ref()), TaskParameter::parse(each).unwrap());
        let plan = CommandPlan::new(template, vec![each], false, None, TaskLimits::default());
        assert_eq!(plan.unwrap().warnings().len(), count, "{script}");
    }
}

#[test]
fn a_replacement_can_select_a_part_of_a_path_also_in_the_working_directory() {
    let parts = plan("x {:dir} {:base} {:stem} {n:dir} {dir}", Some("d/e/a.b.c"), &["n=f"]).unwrap();
    assert_eq!(lines(&parts), ["x|d/e|a.b.c|a.b|.|{dir}"]);
    let make = || plan("make", Some("d/a"), &[]).unwrap();
    let inside = make().in_directory("{:dir}".as_ref()).unwrap();
    assert_eq!(inside.command_line(0), "cd d && make");
    assert!(inside.digest != make().digest && inside.command_digest != make().command_digest);
}

#[test]
fn a_replacement_that_is_almost_right_causes_a_warning() {
    let warnings = |template, each: &str| {
        let each = vec![TaskParameter::parse(each).unwrap()];
        CommandPlan::new(template, each, false, None, TaskLimits::default()).unwrap().warnings().join("\n")
    };
    let direct = |word: &str, each| warnings(CommandTemplate::direct(&["x".into(), word.into()]), each);
    for word in ["{read_1/.}", "{read_1:name}", "{:ext}", r"ID:\t{Read_1} x", "{read-1}"] {
        assert!(direct(word, "read_1=a").contains("is not replaced"), "{word}");
    }
    for word in ["print(f'{x:.2f}', '{:>5}')", "%{http_code}", r#"{"read_1": 1}"#, "${read_1}"] {
        assert_eq!(direct(word, "read_1=a"), "", "{word}");
    }
    assert!(direct("{index}", "index_=ACGT").contains("is not the column, which is {index_}"));
    for (script, warning) in [
        ("x $1 {/.}", "take that part from \"$TASK_INPUT\""),
        ("x $TASK_name", "uses TASK_name, which is not set"),
        ("x ${TASK_NAEM}.bam", "uses TASK_NAEM, which is not set"),
    ] {
        assert!(warnings(CommandTemplate::shell(script.as_ref()), "name=a").contains(warning), "{script}");
    }
    let own_variables = "for TASK_I in $1; do x $TASK_I ${TASK_Y:-3}; done";
    assert_eq!(warnings(CommandTemplate::shell(own_variables.as_ref()), "name=a"), "");
}

#[test]
fn a_part_of_a_value_in_the_working_directory_does_not_tell_the_tasks_apart() {
    for (command, dir, count) in [("wc", "{:dir}", 1), ("wc {:base}", "{:dir}", 0), ("make", "{}", 0)] {
        let plan = plan(command, Some("d/a"), &[]).unwrap().in_directory(dir.as_ref()).unwrap();
        assert_eq!(plan.warnings().len(), count, "{command}");
    }
}

#[test]
fn a_script_cannot_have_other_statuses_of_success() {
    let limits = TaskLimits { ok_statuses: vec![1], ..TaskLimits::default() };
    let plan = CommandPlan::new(CommandTemplate::shell("grep x; echo".as_ref()), vec![], false, None, limits);
    assert!(plan.unwrap_err().starts_with("--ok-status would accept"));
}
