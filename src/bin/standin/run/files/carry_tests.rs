//! Runs the hosts' shell functions through series of options, and checks where the job's files end up.

use std::process::Command;

use crate::run::ssh::FUNCTIONS;

/// `step OUTPUT SETUP JOB` installs a program, and runs the shell code `JOB` in its working directory. `install` only
/// installs it, and `bare JOB` runs a program that has no file options.
const HARNESS: &str = r#"
dir=$PWD/host id=0123456789 S=$PWD/scratch
export S
mkdir host scratch files && : >complete && tar -cf archive files complete || exit
name() { echo "$1" | sha256sum | cut -c 1-16; }
install() {
    hash=$(name "$1|$2") digest=$(name "$2") path=$1 command=$2
    (receive_files 1.1 : '"$hash" "$digest" "$path" "$command" ""' a "$(wc -c <archive)") <archive >/dev/null || exit
    echo "$id $(name "$1|$2").x 0" >host/job
    until touch now && [ -n "$(find now -newer "$(program_link job)/ready")" ]; do :; done
}
step() { install "$1" "$2" && (enter_work && eval "$3") || exit; }
bare() { echo "$id none.x 0" >host/job && (enter_work && eval "$1") || exit; }
list() { find -L . -type f -exec grep -H '' {} + 2>/dev/null | cut -d / -f "$1"- | sort | tr '\n' ' '; }
finish() {
    (cd "$(output_dir)" && list 2) && printf '|' || exit
    notices=$(report_other_files)
    (remove_files) || exit
    [ ! -d host/kept ] || { [ -n "$notices" ] && printf ' ' && cd host/kept && list 3; }
}
"#;

/// Returns the lines of the output files, and after a bar those of the files in `kept`.
fn files_after(steps: &str) -> String {
    let dir = tempfile::tempdir().unwrap();
    let script = format!("{FUNCTIONS}{HARNESS}{steps}\nfinish");
    let output = Command::new("sh").args(["-c", &script]).current_dir(dir.path()).output().unwrap();
    assert!(output.status.success(), "{steps}: {output:?}");
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

fn check(cases: &[(&str, &str)]) {
    for (steps, expected) in cases {
        assert_eq!(files_after(steps), *expected, "{steps}");
    }
}

#[test]
fn the_output_option_only_selects_files() {
    check(&[
        (
            "step out : 'echo 1 >>out/r'; step logs : 'echo 2 >>out/r; echo l >logs/r'; step out : :",
            "r:1 r:2 | logs/r:l",
        ),
        ("step out : 'echo 1 >out/m'; step '' : 'echo 2 >out/m'; step out : :", "m:2 |"),
        ("step out : 'echo 1 >out/m'; bare 'echo 2 >out/m'; step out : :", "m:2 |"),
        ("step out/n : 'echo a >out/n/a; echo b >out/b'; step out ': 2' :", "b:b n/a:a |"),
        ("step out : 'mkdir out/n; echo a >out/n/a; echo b >out/b'; step out/n ': 2' :", "a:a | out/b:b"),
        (r#"step '' : 'mkdir "o [1]*"; echo a >"o [1]*/a b"'; step 'o [1]*' ': 2' :"#, "a b:a |"),
    ]);
}

#[test]
fn the_files_of_a_job_follow_it_through_new_setups() {
    check(&[
        (
            "step '' : 'mkdir -p out/e; echo 1 >>out/r'; step '' ': 2' 'echo 2 >>out/r'; \
             step out ': 3' 'echo e >out/e/f'",
            "e/f:e r:1 r:2 |",
        ),
        (
            "step out : 'echo 1 >>out/r'; step out ': 2' 'echo 2 >>out/r'; step out : 'echo 3 >>out/r'",
            "r:1 r:2 r:3 |",
        ),
        ("step out : 'echo a >a; ln a b'; step out ': 2' :; step out ': 3' :", "| a:a b:a"),
        (
            "step out 'echo h >out/t' 'echo r >>out/t'; step out 'echo i >out/t' :; step out 'echo j >out/t' :",
            "t:h t:r |",
        ),
        ("step out 'echo 1 >out/p' :; step out : :; step out 'echo 3 >out/p' :", "p:3 |"),
        ("step out : 'mkdir d; echo m >d/a; ln d/a d/b'; step out ': 2' 'mv d e'", "| e/a:m e/b:m"),
        ("step out 'echo 1 >old; touch -d +1min old' :; step out : 'ls >out/l'", "l:out |"),
        ("step out : 'echo a >out/a'; step res 'echo f >out' :", "| out/a:a"),
        ("step out 'echo 1 >out/p' :; step out 'echo 2 >out/p' :", "p:2 |"),
        ("step out 'echo 1 >c' 'echo j >>c'; step out 'echo 2 >c' 'cp c out'", "c:2 | c:1 c:j"),
        (
            "step '' 'mkdir out; echo 1 >out/t' 'echo j >out/t'; step '' 'mkdir out; echo 2 >out/t' :; \
             step out 'echo 3 >out/t' :",
            "t:3 | out/t:j",
        ),
    ]);
}

#[test]
fn links_in_the_output_still_lead_to_their_files() {
    check(&[
        (
            r#"step '' : 'mkdir out; echo m >m; ln -s ../m out/r; ln -s "$PWD/m" out/a'; step out ': 2' :"#,
            "a:m r:m | m:m",
        ),
        ("step out 'echo s >s' 'ln -s ../s out/l'; step out : :; step out ': 2' :", "l:s |"),
        ("step '' : 'ln -s $S out; echo a >out/a'; step out ': 2' 'echo b >$S/b'", "a:a b:b |"),
        ("step out : 'echo a >$S/a; ln -s $S/a out/a'; step out 'rmdir out; ln -s $S out' :", "a:a |"),
        ("step out 'echo 0 >m' 'echo j >m; ln -s ../m out/m'; step out 'echo 0 >m;:' :", "m:j | m:j"),
        (
            "step out : 'mkdir out/b; echo a >out/b/a'; step out 'ln -s $S out/b' :; step out 'ln -s $S out/b;:' :",
            "b/a:a |",
        ),
        (
            "step out 'ln -s $S out/b' 'echo a >out/b/a'; step out 'mkdir $S.2; ln -s $S.2 out/b' :; rm -r $S",
            "b/a:a |",
        ),
        ("step out 'rmdir out; ln -s $S out' 'echo a >out/a'; step out : :; rm -r $S", "a:a |"),
    ]);
}

#[test]
fn a_link_in_the_new_setup_neither_destroys_a_file_nor_revives_an_old_one() {
    check(&[
        (
            "echo other >$S/a; step out : 'echo own >out/a'; step out 'rmdir out; ln -s $S out' :",
            "a:own | out/a:other",
        ),
        (
            "step out : 'echo own >out/a'; echo later >$S/a; touch -d +1min $S/a; step out 'rmdir out; ln -s $S out' :",
            "a:later | out/a:own",
        ),
        (
            "step out : 'echo own >out/a'; step out 'rmdir out; ln -s $S out; echo new >out/a' :",
            "a:own | out/a:new",
        ),
        (
            "echo user >$S/m; step out : 'mkdir c; echo job >c/m'; step out 'ln -s $S c' 'cp c/m out'",
            "m:user | c/m:job",
        ),
        (
            "step out : 'mkdir c; echo 1 >c/m'; step out 'ln -s $S c' :; \
             step out : 'echo 2 >c/n; mv c/n c/m'; step out 'ln -s $S c' 'cp c/m out'",
            "m:2 | c/m:1",
        ),
        (
            "step out 'ln -s $S/l out/l; ln -s $S c' 'echo j >out/l'; step out : 'cut -c 1-24 $dir/stderr >out/n'",
            "n:standin: c no longer lea n:standin: out/l no longer |",
        ),
        ("step out : 'mkdir l; echo a >l/a'; step out ': 2' 'mv l old; ln -s old l'", "| l/a:a old/a:a"),
    ]);
}

#[test]
fn hosts_that_move_their_output_to_one_directory_at_the_same_time_keep_all_files() {
    let shared = tempfile::tempdir().unwrap();
    let host = |name: &str| {
        // Hard links are impossible between file systems.
        let script = format!(
            "mkdir bin; echo '[ \"${{1#-s}}\" != \"$1\" ] && exec /bin/ln \"$@\"' >bin/ln; chmod +x bin/ln; \
             PATH=$PWD/bin:$PATH; step out : 'for n in $(seq 40); do echo {name}$n >out/{name}$n; done'; \
             install out 'rmdir out; ln -s {0} out'; touch {0}/.{name}; \
             timeout 60 sh -c 'until [ -e {0}/.a ] && [ -e {0}/.b ]; do sleep 0.01; done'; \
             step out 'rmdir out; ln -s {0} out' :",
            shared.path().display()
        );
        files_after(&script)
    };
    std::thread::scope(|threads| {
        ["a", "b"].map(|name| threads.spawn(move || host(name))).map(|it| it.join().unwrap())
    });
    for name in ["a", "b"].into_iter().flat_map(|host| (1..=40).map(move |n| format!("{host}{n}"))) {
        assert_eq!(std::fs::read_to_string(shared.path().join(&name)).unwrap().trim(), name);
    }
}

#[test]
fn a_failed_or_killed_copy_leaves_no_file_after_its_retry() {
    for end in ["exit 1", "kill -9 $PPID"] {
        let script = format!(
            "step out : 'echo a >out/a'; mkdir bin; \
             echo '[ \"${{1#-s}}\" != \"$1\" ] && exec /bin/ln \"$@\"' >bin/ln; \
             echo 'echo half >\"$3\"; {end}' >bin/cp; chmod +x bin/*; PATH=$PWD/bin:$PATH; \
             ! (step out 'rmdir out; ln -s $S out' :) || exit; rm bin/cp; hash -r; \
             step out 'rmdir out; ln -s $S out' :"
        );
        assert_eq!(files_after(&script), "a:a |", "{end}");
    }
}

#[test]
fn a_host_without_the_tools_that_find_the_files_of_a_job_is_refused() {
    let script = format!("{FUNCTIONS}{HARNESS}comm() {{ return 1; }}; install out :");
    let dir = tempfile::tempdir().unwrap();
    let output = Command::new("sh").args(["-c", &script]).current_dir(dir.path()).output().unwrap();
    assert!(
        !output.status.success() && String::from_utf8_lossy(&output.stderr).contains("need GNU"),
        "{output:?}"
    );
}

#[test]
fn an_interrupted_move_loses_nothing() {
    let interrupted = r#"step out : 'echo a >out/a; echo 1 >n'; install out ': 2'
        (output=out old_output=out; carry_files "$dir/work/$id/set-$(name :)" "$dir/work/$id/set-$(name ': 2')")"#;
    for setup in [":", ": 2", ": 3"] {
        let steps = format!("{interrupted}; step out '{setup}' 'echo 2 >>n'; step out ': 2' :");
        assert_eq!(files_after(&steps), "a:a | n:1 n:2", "{setup}");
    }
}
