"""`Job()`: what a later run reuses after an edit, and what the processes of one run must agree on."""

import contextlib
import itertools
import json
import os
import random
import signal
import sqlite3
import sys
import textwrap
from typing import Any

import pyarrow.parquet
import pytest
from harness import Cluster, Process, Site, seeds, wait_until

#: Ends a script after its stages, as a later bug would, so that its job is kept.
STOP = 'print(out)\nassert os.path.exists("done")\n'


def launch(site: Site, *options: str) -> Process:
    return site.spawn([site.command, "run", "-n", "3", *options, "--", "python", "job.py"])


def kept_jobs(site: Site) -> list[str]:
    return [path.name for path in site.root.glob(".local/state/standin/*")]


def take_runs(site: Site) -> list[str]:
    runs = sorted(site.lines("runs"))
    (site.root / "runs").write_text("")
    return runs


MODELS = """
class Model:
    def __init__(self, a): self.a = a
    def score(self, n): return ran(self.a * n)
def f(model, n): return model.score(n)
out = [job.map(functools.partial(f, Model(a)), [1, 2]) for a in [1, 2, 3]]
"""
CONSTANT = "K = 6\ndef f(n): return ran(K // n)\nout = job.map(f, [1, 2, 3])"
LOOP = "def f(n): return ran(rate * n)\nout = []\nfor rate in [1, 2, 3]: out += job.map(f, [1, 2])"
#: Each has a script, its edits, the number of tasks that a resume runs, and what it says.
EDITS: dict[str, tuple[str, dict[str, str], int, str]] = {
    "fix": (CONSTANT, {"K // n": "K // max(n, math.ceil(LOW))", "K = 6": "K = 6; LOW = 1"}, 0, "earlier version of f"),
    "inputs": (CONSTANT, {"[1, 2, 3]": "[5, 3, 1]"}, 1, "f: 2 reused, 1 new"),
    "constant": (CONSTANT, {"K = 6": "K = 60"}, 3, "all 3 again, because K has changed; if that affects no result"),
    "ignored": (CONSTANT.replace("K // n", "n + 0 * K"), {"6": "7", "3])": "3], ignore=['K'])"}, 0, "3 reused"),
    "helper": (
        "K = 1\ndef g(n): return K * n\ndef f(n): return ran(g(n))\nout = job.map(f, [1])",
        {"= 1": "= 2"},
        1,
        "K",
    ),
    "model removed": (MODELS, {"[1, 2, 3]": "[3, 1]"}, 0, "2 reused"),
    "method": (MODELS, {"functools.partial(f, Model(a))": "Model(a).score", "[1, 2, 3]": "[1]"}, 2, "2 new"),
    "class constant": (MODELS.replace("class Model:", "class Model:\n    B = 0"), {"B = 0": "B = 1"}, 6, "Model.B"),
    "loop": (LOOP, {"[1, 2, 3]": "[3, 4, 1]"}, 2, "2 reused"),
    "loop renamed": (LOOP, {"[1, 2, 3]": "[3, 5]", "rate": "step"}, 2, "step has changed"),
    "functions": (
        "def a(n): return n\ndef b(n): return -n\ndef f(g, n): return ran(g(n))\n"
        "out = [job.map(functools.partial(f, g), [1]) for g in [a, b]]",
        {"[a, b]": "[b, a]"},
        0,
        "1 reused",
    ),
    "closures": (
        "def make(k):\n    def f(n): return ran(k * n)\n    return f\nout = [job.map(make(k), [1]) for k in [1, 2]]",
        {"[1, 2]]": "[2, 3]]"},
        1,
        "k has changed",
    ),
    "keyword": (
        "def f(n, **given): return ran(given.get('k', 1) * n)\nout = job.map(f, [1, 2])",
        {"map(f": "map(functools.partial(f, k=5)"},
        2,
        "<bound arguments> has changed",
    ),
    "lambdas": (
        "out = [job.map(lambda n: ran(n), [1]), job.map(lambda n: ran(-n), [1])]",
        {"ran(n)": "ran(n * 2)"},
        1,
        "",
    ),
    "equal inputs": ("def f(n): return ran(n)\nout = job.map(f, [0] * 3)", {"* 3": "* 5"}, 2, "3 reused, 2 new"),
    "unused option": (
        "args = argparse.Namespace(k=2, plot=1)\ndef f(n): return ran(args.k * n)\nout = job.map(f, [1, 2])",
        {"plot=1": "plot=0, new=3"},
        0,
        "2 reused",
    ),
    "ignored attribute": (
        "args = argparse.Namespace(k=2, out=1)\ndef f(args, n): return ran(args.k * n)\n"
        "out = job.map(functools.partial(f, args), [1, 2])",
        {"out=1": "out=2", "[1, 2])": "[1, 2], ignore=['args.out'])"},
        0,
        "2 reused",
    ),
    "field of a signature": (
        "import inspect\nclass C:\n    __signature__ = inspect.signature(lambda k=1: 0)\n"
        "def f(n): return ran(C.__signature__.parameters['k'].default)\nout = job.map(f, [1])",
        {"k=1": "k=7"},
        1,
        "C.k has changed",
    ),
    "array in place": (
        "import numpy\nX = numpy.ones(2 << 20)\ndef f(n): return ran(float(X[70000]))\nout = job.map(f, [1])\n"
        "X[70000:70002] *= -1\nout += job.map(f, [1])",
        {"out = job.map(f, [1])": "out = []"},
        0,
        "1 reused",
    ),
    "variable": (
        "os.environ['RATE'] = '1'\ndef f(n): return ran(os.environ['RATE'])\nout = job.map(f, [1])",
        {"'1'": "'2'"},
        1,
        "$RATE has changed",
    ),
}
IMPORTS = "import argparse, functools, math\ndef ran(value): return log('runs', value) or value\n"


@pytest.mark.parametrize("case", EDITS)
def test_a_resume_equals_a_fresh_run_of_the_edited_script(site: Site, case: str) -> None:
    script, edits, runs, says = EDITS[case]

    def run(**variables: str) -> Process:
        return site.run(f"{IMPORTS}with standin.Job() as job:\n{textwrap.indent(script, '    ')}\n{STOP}", **variables)

    run().exits(1, "the finished work is kept in")
    for old, new in edits.items():
        script = script.replace(old, new)
    site.touch("done")
    take_runs(site)
    resumed = run(STANDIN_RESUME="true").exits(0, says)
    assert (len(take_runs(site)), kept_jobs(site)) == (runs, [])
    site.write(f"{IMPORTS}class job: map = lambda f, inputs, **_: list(map(f, inputs))\n{script}\n{STOP}")
    assert resumed == site.python().exits(0)


def test_a_plain_run_keeps_its_work_and_recomputes_what_other_code_or_files_have_produced(site: Site) -> None:
    (site.root / "helper.py").write_text("from settings import SCALE\n")
    for name, text in {"settings.py": "SCALE = 1", "a": "1", "b": "2", "plots.py": ""}.items():
        (site.root / name).write_text(text)
    site.write("""
        import helper, plots
        def read(name):
            log("runs", name)
            return helper.SCALE * int(open(name).read())
        with standin.Job() as job:
            print(job.map(read, ["a", "b"]), job.once(lambda: log("runs", "once")))
            job.map(wait_for, ["done"])
        """)

    def interrupt(expected: str, runs: list[str], *says: str, **variables: str) -> None:
        script = site.python("-u", "job.py", **variables)
        wait_until("the results are printed", lambda: script.out.endswith("\n"))
        script.signal_group(signal.SIGINT)
        assert (script.exits(130, *says), take_runs(site)) == (f"{expected} None\n", runs)

    interrupt("[1, 2]", ["a", "b", "once"], "is kept in")
    assert "job.py" in site.spawn([site.command, "jobs"]).exits(0)
    (site.root / "b").write_text("3")
    (site.root / "plots.py").write_text("unrelated = 1")
    interrupt("[1, 3]", ["b"], "read: 1 reused, 1 again, because b has changed", "`once` stays as it was")
    (site.root / "settings.py").write_text("SCALE = 1\nUNUSED = 2")
    interrupt("[1, 3]", ["a", "b"], "because settings.py has changed; to keep the results", "STANDIN_RESUME_FROM=2")
    (site.root / "settings.py").write_text("SCALE = 10")
    interrupt("[10, 30]", ["a", "b"], "helper.SCALE and settings.SCALE have changed", STANDIN_RESUME="true")
    interrupt("[10, 30]", ["a", "once"], STANDIN_REDO="once;read=0")
    site.spawn([site.command, "jobs", "delete", "--unfinished", *kept_jobs(site)]).exits(0)
    assert not kept_jobs(site)


def test_the_variables_of_the_scripts_modules_are_compared_with_the_tasks_and_between_runs(site: Site) -> None:
    (site.root / "helper.py").write_text(
        "import os, random\nK, PID, _START = int(open('k').read()), os.getpid(), os.times()[4]\n"
        "rng = random.Random(1)\n"
        "def scale(n): return _START and K * n * int(os.getenv('M', 1))\ndef draw(n): return rng.random()"
    )
    (site.root / "k").write_text("2")
    site.write("""
        from helper import scale as f
        with standin.Job(ignore=["helper._START"]) as job:
            job.fail(str(job.map(f, [1, 2])))
        """)
    launch(site).exits(70, "[2, 4]")
    (site.root / "k").write_text("3")
    resumed = site.spawn([site.command, "run", "-n", "3", "--resume", "--", "python", "job.py"], M="10")
    resumed.exits(70, "$M and helper.K have changed", "[30, 60]")
    script = "import helper\nhelper.K = 7\nwith standin.Job(ignore=['_START']) as job: job.map(helper.{}, [1, 2])"
    site.run(script.format("scale")).exits(70, "`helper.K` has another value in the script")
    site.run(script.format("draw")).exits(1, "`helper.rng` is a random generator")
    site.spawn([sys.executable, "-c", "from sys import exit; import pickle, standin_jobs; pickle.dumps(exit)"]).exits(0)


def test_any_value_that_the_script_assigns_in_a_module_is_refused_with_all_names(site: Site) -> None:
    (site.root / "config.py").write_text(
        "import threading, types\nRATE, LOSS, TABLE, DAYS, lock = 1.0, abs, None, {}, threading.Lock()\n"
        "nested = types.SimpleNamespace(train=types.SimpleNamespace(rate=1))"
    )
    script = """
        import config, datetime, numpy, sqlite3
        def read(_):
            return getattr(config, "RATE"), config.LOSS(1), config.TABLE, config.DAYS, config.nested.train.rate
        {}
        with standin.{}() as job:
            job.map(lambda n: config.lock and str(read(n)), [0])
        """
    site.run(script.format("", "Job")).exits(0)
    changes = (
        "config.RATE, config.LOSS, config.TABLE = numpy.float64(2), float, sqlite3.connect(':memory:'); "
        "config.DAYS[1] = datetime.date.min; config.nested.train.rate = 2"
    )
    names = '["config.DAYS", "config.LOSS", "config.RATE", "config.TABLE", "config.nested.train.rate"]'
    site.run(script.format(changes, "Job")).exits(70, f"ignore={names}")
    site.run(script.format(changes, "start")).exits(0, "RuntimeWarning: `config.DAYS`")


def test_a_variable_of_a_module_is_compared_as_a_whole_whatever_its_name(site: Site) -> None:
    (site.root / "config.py").write_text(
        "import math, threading, types\nstate = {'lock': threading.Lock(), 'size': 1}\n"
        "_rate, options, library = 1, types.SimpleNamespace(width=1), math\n"
        "def scaled(factor): return lambda n: factor * n\nscale, show = scaled(1), '{}a'.format\n"
        "def work(n): return show(scale(n * _rate)), dict(**vars(options)), library.sqrt(state['size'])"
    )
    script = "import cmath, config\n{}\nwith standin.Job() as job: job.map(config.work, [1])"
    site.run(script.format("")).exits(0)
    changes = (
        "config._rate, config.options.width, config.library = 2, 2, cmath; "
        "config.scale, config.show, config.state['size'] = config.scaled(2), '{}b'.format, 2"
    )
    names = '["config._rate", "config.library", "config.options.width", "config.scale", "config.show", "config.state"]'
    site.run(script.format(changes)).exits(70, f"ignore={names}")


def test_a_package_from_an_installer_is_none_of_the_scripts_modules(site: Site) -> None:
    (site.root / "vendored-1.dist-info").mkdir()
    (site.root / "vendored-1.dist-info/RECORD").write_text("vendored.py,,\n")
    (site.root / "vendored.py").write_text("import os\nOWNER = os.getpid()\ndef work(n): return OWNER and n")
    site.run("import vendored\nwith standin.Job() as job: job.map(vendored.work, [1])").exits(0)


def test_a_changed_file_is_found_in_an_array_and_in_slots(site: Site) -> None:
    site.write("""
        import dataclasses, numpy
        Row = dataclasses.make_dataclass("Row", ["path"], slots=True)
        with standin.Job() as job:
            print(job.map(lambda part: open(part[0]).read(), numpy.array_split(["data"], 1), name="array"))
            print(job.map(lambda row: open(row.path).read(), [Row("data")], name="slots"))
        sys.exit(3)
        """)
    for text in ("old", "newer"):
        (site.root / "data").write_text(text)
        assert site.python().exits(3) == f"['{text}']\n" * 2


@pytest.mark.parametrize(
    ("end", "status"),
    [
        ("exit(3)", 3),
        ("raise SystemExit(3)", 3),
        ("raise SystemExit(abs(0))", 0),
        ("exit()", 0),
        ("with contextlib.suppress(SystemExit): exit(2)", 0),
    ],
)
def test_the_work_is_kept_unless_the_script_ends_successfully(site: Site, end: str, status: int) -> None:
    site.run(f"import contextlib\nwith standin.Job() as job: job.map(abs, [1])\n{end}").exits(status)
    assert bool(kept_jobs(site)) == bool(status)


def test_a_task_depends_on_the_files_that_it_opens_but_not_on_its_output_or_on_hidden_files(site: Site) -> None:
    (site.root / "data").mkdir()
    for name in ("0.txt", "1.txt", "2.txt", ".token"):
        (site.root / "data" / name).write_text("1")
    site.write("""
        import pathlib
        def load(n):
            log("runs", n)
            open(os.path.join("data", ".token")).close()
            pathlib.Path(f"out-{n}").write_text("0")
            number = standin.restore(None) or int(pathlib.Path("data", f"{n}.txt").read_text())
            standin.save(number, force=True)
            assert n < 2 or os.path.isdir("fixed")
            return number + int(open(f"out-{n}").read())
        with standin.Job() as job:
            print(job.map(load, range(3), attempts=1, concurrency=1))
        sys.exit(3)
        """)

    def run(status: int, *changed: str) -> tuple[str, list[str]]:
        for name in changed:
            (site.root / name).write_text("20")
        (site.root / "runs").write_text("")
        return site.python().exits(status), sorted(site.lines("runs"))

    assert run(70) == ("", ["0", "1", "2"])
    (site.root / "fixed").mkdir()
    assert run(3, "data/.token", "out-0") == ("[1, 1, 1]\n", ["2"])
    assert run(3, "data/1.txt", "data/2.txt") == ("[1, 20, 20]\n", ["1", "2"])


def test_a_task_depends_on_the_files_that_pyarrow_and_sqlite_read(site: Site) -> None:
    site.write("""
        import contextlib, sqlite3, pyarrow.parquet
        def load(name):
            log("runs", name)
            with contextlib.closing(sqlite3.connect(f"{name}.db")) as database:
                (number,) = database.execute("select n from t").fetchone()
            return number + pyarrow.parquet.read_table(f"{name}.parquet")["n"][0].as_py()
        with standin.Job() as job:
            print(job.map(load, "abc"))
        sys.exit(3)
        """)

    def write_database(name: str, number: int) -> None:
        with contextlib.closing(sqlite3.connect(site.root / f"{name}.db")) as database:
            database.executescript(f"drop table if exists t; create table t as select {number} as n")

    def write_table(name: str, number: int) -> None:
        pyarrow.parquet.write_table(pyarrow.table({"n": [number]}), site.root / f"{name}.parquet")

    for name in "abc":
        write_database(name, 1)
        write_table(name, 10)
    assert (site.python().exits(3), take_runs(site)) == ("[11, 11, 11]\n", ["a", "b", "c"])
    write_database("a", 2)
    write_table("b", 20)
    assert (site.python().exits(3), take_runs(site)) == ("[12, 21, 11]\n", ["a", "b"])


def test_files_are_found_in_objects_long_lists_and_code_and_an_exit_with_an_error_keeps_the_work(site: Site) -> None:
    for name in range(203):
        (site.root / str(name)).write_text("1")
    site.write("""
        import dataclasses, pathlib, subprocess
        Row = dataclasses.make_dataclass("Row", ["path"])
        NAMES = [str(n) for n in range(100, 200)]
        def total(names): return sum(int(open(name).read()) for name in names)
        with standin.Job() as job:
            print(job.map(lambda row: total([row.path]), [Row(pathlib.Path("200"))]), job.map(total, [["0"] + NAMES]))
            print(job.map(lambda at: total([NAMES[at]]), [99]), job.once(lambda: int(open("201").read())))
            print(job.once(lambda: int(subprocess.check_output(["cat", "202"])), name="cat"))
        sys.exit("a later error")
        """)
    assert site.python().exits(1, "is kept in") == "[1] [101]\n[1] 1\n1\n"
    for name in (199, 200, 201, 202):
        (site.root / str(name)).write_text("2")
    printed = site.python().exits(1, "199 has changed", "200 has changed", "202 has changed, but the tasks")
    assert printed == "[2] [102]\n[2] 2\n1\n"
    (site.root / "198").write_text("2")
    script = site.root / "job.py"
    script.write_text(script.read_text().replace("[99])", "[99], ignore=['NAMES'])"))
    site.python().exits(1, "<lambda> (2): 1 reused")


def test_an_error_in_the_script_is_no_crash_of_its_tasks(site: Site) -> None:
    site.write("""
        def work(n):
            log("runs", n)
            wait_for("done") if n else wait_for("all run")
        with standin.Job() as job:
            for _ in job.results(work, range(3), concurrency=3):
                assert os.path.exists("done")
        """)
    script = site.python()
    wait_until("all tasks run", lambda: len(site.lines("runs")) == 3)
    site.touch("all run")
    script.exits(1, "AssertionError")
    site.touch("done")
    resumed = site.python()
    resumed.exits(0, "1 reused, 2 new")
    assert "crashed" not in resumed.err


def test_a_kept_result_precedes_the_progress_of_other_code(site: Site) -> None:
    script = """
        def work(n):
            {}
        with standin.Job() as job:
            print(job.map(work, [1]))
            assert os.path.exists("done")
        """
    site.run(script.format("return n")).exits(1)
    edited = site.run(script.format("standin.save(0, force=True); log('runs', n); wait_for('done')"))
    wait_until("progress is saved", lambda: site.lines("runs"))
    edited.signal_group(signal.SIGINT)
    edited.exits(130, "to keep the results, stop and set STANDIN_RESUME_FROM=1")
    site.touch("done")
    assert site.python(STANDIN_RESUME_FROM="1").exits(0, "1 reused") == "[1]\n"


@pytest.mark.parametrize(
    ("factor", "variables", "says", "expected"),
    [
        (10, {"STANDIN_RESUME": "true"}, "1 again, because the code has changed, and a later run was", "[10, 20, 40]"),
        (100, {"STANDIN_RESUME": "true"}, "stop and set STANDIN_RESUME_FROM=1", "[10, 20, 400]"),
        (10, {"STANDIN_RESUME_FROM": "1"}, "3 reused (from an earlier version of work)", "[10, 20, 4]"),
    ],
)
def test_results_that_a_plain_run_has_begun_to_replace_return_only_on_request(
    site: Site, factor: int, variables: dict[str, str], says: str, expected: str
) -> None:
    script = """
        def work(n):
            return {}
        with standin.Job() as job:
            print(job.map(work, {}, attempts=1, concurrency=1))
            assert os.path.exists("done")
        """
    edited = "{} * n // (n != 3)"
    site.run(script.format("n", [1, 2, 3, 4])).exits(1)
    site.run(script.format(edited.format(10), [1, 2, 3])).exits(70, "ZeroDivisionError")
    site.touch("done")
    site.write(script.format(edited.format(factor), [1, 2, 4]))
    assert site.python(**variables).exits(0, says) == f"{expected}\n"


@pytest.mark.parametrize(
    ("name", "variables", "expected"),
    [
        ("first", {"STANDIN_RESUME": "true"}, -10),
        ("first", {"STANDIN_RESUME": "true", "STANDIN_REDO": "first"}, -10),
        ("renamed", {"STANDIN_RESUME": "true"}, -10),
        ("first", {"STANDIN_RESUME_FROM": "1"}, -1),
    ],
)
def test_an_edit_also_replaces_the_stages_that_its_plain_run_has_not_reached(
    site: Site, name: str, variables: dict[str, str], expected: int
) -> None:
    script = """
        def helper(n): return {} * n
        def second(n): return -helper(n)
        with standin.Job() as job:
            job.map(helper, [1], name="{}")
            assert not os.path.exists("stop")
            print(job.map(second, [1]))
        sys.exit(3)
        """
    site.run(script.format(1, "first")).exits(3)
    site.touch("stop")
    site.run(script.format(10, name)).exits(1, "STANDIN_RESUME_FROM=1" if name == "first" else "renamed: 1 new")
    (site.root / "stop").unlink()
    assert site.python(**variables).exits(3) == f"[{expected}]\n"


def test_a_resume_says_that_an_older_version_has_more_rounds(site: Site) -> None:
    script = """
        def work(n): return {}
        def step(number, state):
            state = state + job.map(work, [number], attempts=1)
            return standin.Break(state) if number == 3 else state
        with standin.Job() as job:
            print(job.iterate(step, []))
        """
    site.run(script.format("n or -1 if n < 3 else typo")).exits(70)
    site.run(script.format("10 if n < 1 else typo")).exits(70)
    site.python(STANDIN_RESUME="true").exits(70, "may have come further", "STANDIN_RESUME_FROM=1")
    assert site.run(script.format("30"), STANDIN_RESUME_FROM="1").exits(0) == "[-1, 1, 2, 30]\n"


def test_the_advice_to_redo_a_repeated_scope_has_its_name(site: Site) -> None:
    script = """
        def work(n): return {} // n
        def trial(n): return job.map(work, [1, n], attempts=1, concurrency=1)
        with standin.Job() as job:
            print([job.scope(trial, n) for n in (1, 0)])
        """
    site.run(script.format("1")).exits(70)
    resumed = site.run(script.format("2"), STANDIN_RESUME="true")
    resumed.exits(70, "trial (2)[0] work: 1 reused", "STANDIN_REDO=trial")
    assert "STANDIN_REDO='" not in resumed.err


def test_a_result_is_kept_if_the_next_task_fails_immediately(site: Site) -> None:
    site.write("""
        def work(n):
            log("runs", n)
            time.sleep(n)
            return 1 // n if os.path.exists("fails") else 0
        with standin.Job() as job:
            job.map(work, [1, 0], attempts=1, concurrency=1)
        """)
    site.touch("fails")
    site.python().exits(70, "1 task done, 1 failed")
    (site.root / "fails").unlink()
    site.python().exits(0)
    assert take_runs(site) == ["0", "0", "1"]


@pytest.mark.parametrize("call", ["job.iterate(step, [])", "job.scope(lambda: job.map(work, [1, 2, 3], attempts=1))"])
@pytest.mark.parametrize("edit", ["typo", "log('waits', n) or wait_for('done') or n"])
def test_a_plain_run_that_was_a_mistake_costs_no_loop_or_scope(site: Site, call: str, edit: str) -> None:
    script = f"""
        def work(n):
            assert not os.path.exists("stop")
            return {{}}
        def step(number, state):
            state = state + job.map(work, [number + 1], attempts=1)
            return standin.Break(state) if number == 2 else state
        with standin.Job() as job:
            print({call})
            assert os.path.exists("done")
        """
    site.run(script.format("-n")).exits(1)
    rejecting = site.run(script.format(edit))
    if edit == "typo":
        rejecting.exits(70, "typo")
        site.write(script.format("n"))
        site.touch("stop")
        site.python(STANDIN_RESUME="true").exits(70, "STANDIN_RESUME_FROM=1")
        (site.root / "stop").unlink()
    else:
        wait_until("a task has started", lambda: site.lines("waits"))
        rejecting.signal_group(signal.SIGINT)
        rejecting.exits(130, "to keep the results")
    site.touch("done")
    assert site.python(STANDIN_RESUME_FROM="1").exits(0) == "[-1, -2, -3]\n"


def test_an_edited_grid_reuses_its_fits(site: Site) -> None:
    script = """
        import joblib
        from sklearn import datasets, model_selection, svm
        from standin_jobs.joblib import Backend
        with standin.Job() as job, joblib.parallel_config(backend=Backend(job)):
            search = model_selection.GridSearchCV(svm.SVC(), dict(C={}), cv=2, n_jobs=-1)
            search.fit(*datasets.load_iris(return_X_y=True))
        sys.exit(3)
        """
    site.run(script.format([1, 2])).exits(3)
    site.run(script.format([3, 2, 1])).exits(3, "_fit_and_score: 4 reused, 2 new")


@pytest.mark.parametrize(
    ("value", "says"), [("random.Random(1)", "`x` is a random generator"), ("threading.Lock()", "cannot get `x`")]
)
def test_a_variable_that_tasks_cannot_share_is_refused_by_its_name(site: Site, value: str, says: str) -> None:
    script = f"import random, threading\nx = {value}\nwith standin.Job() as job: job.map(lambda n: x.random(), [1, 2])"
    site.run(script).exits(1, says)


def test_equal_commands_and_successive_jobs_share_nothing(site: Site) -> None:
    site.write("""
        for _ in range(2):
            with standin.Job() as job:
                log("seeds", job.once(lambda: os.urandom(8).hex()))
                wait_for("done")
        """)
    scripts = [site.python(), site.python()]
    wait_until("both are running", lambda: len(site.lines("seeds")) == 2)
    site.touch("done")
    assert [script.exits(0) + script.err for script in scripts] == ["", ""]
    assert (len(set(site.lines("seeds"))), kept_jobs(site)) == (4, [])


def test_a_repeated_cell_continues_after_an_interrupt_and_in_a_new_session(site: Site) -> None:
    site.write("""
        sys.ps1 = ">>> "
        def work(n):
            log("runs", n)
            if n and not os.path.exists(f"started-{n}"):
                open(f"started-{n}", "w").close()
                wait_for("never")
            return n
        job = standin.Job()
        for _ in range(2):
            try:
                for index, _ in job.results(work, range(3), concurrency=1):
                    if not os.path.exists(f"go-{index + 1}"):
                        wait_for(f"started-{index + 1}")
                        open(f"go-{index + 1}", "w").close()
                        raise KeyboardInterrupt
            except KeyboardInterrupt:
                continue
            break
        """)
    site.python().exits(0, "work: 1 reused", "is kept in")
    site.touch("go-3")
    site.python().exits(0, "work: 2 reused")
    runs = take_runs(site)
    assert (runs.count("0"), kept_jobs(site)) == (1, [])


def test_a_data_directory_needs_no_token(site: Site) -> None:
    site.write("with standin.Job() as job: print(job.map(lambda n: log('runs', n) or n, [1]))")
    assert [site.python(STANDIN_DATA_DIR="data").exits(0) for _ in range(2)] == ["[1]\n"] * 2
    assert site.lines("runs") == ["1"]


def test_workers_run_the_modules_that_the_script_has_loaded(site: Site) -> None:
    for entry in ("Job", "start"):
        (site.root / "settings.py").write_text("SCALE = 1")
        script = site.run(f"""
            import importlib, settings
            def scale(_): return settings.SCALE
            with standin.{entry}() as job:
                open("settings.py", "w").write("SCALE = 1000")
                print(job.map(scale, [0]))
                importlib.reload(settings)
                print(job.map(scale, [0]))
            """)
        assert script.exits(0) == "[1]\n[1000]\n"


def test_the_launcher_keeps_a_job_with_a_handled_failure_and_redoes_a_stage(site: Site) -> None:
    site.write("""
        words = list({f"w{n}" for n in range(100)})
        def work(n):
            log("runs", n)
            assert n != 2 or os.path.exists("fixed")
            return words.index(words[n])
        with standin.Job() as job:
            good = sorted(it for _, it in job.results(work, range(4), attempts=1) if isinstance(it, int))
            print(job.once(lambda: log("runs", "sum") or sum(good), name="total"))
        """)
    launch(site).exits(0, "some tasks have failed, and a resume retries them")
    assert "incomplete" in site.spawn([site.command, "jobs"]).exits(0)
    take_runs(site)
    advice = launch(site, "--redo", "work=1")
    advice.exits(0, "2 reused, 1 to retry, 1 again, as requested")
    assert take_runs(site) == ["1", "2"]
    assert "--redo" not in advice.err.splitlines()[-1]
    site.touch("fixed")
    assert launch(site, "--resume").exits(0, "total: 1 again, because good has changed").count("] 6\n") == 3
    assert (take_runs(site), kept_jobs(site)) == (["2", "sum"], [])


def test_processes_with_different_values_are_refused_once_with_advice_that_works(site: Site) -> None:
    script = """
        STARTED = time.time()
        def work(n):
            time.sleep(0.2)
            return n + 0 * STARTED
        with standin.Job({}) as job:
            print(sum(job.map(work, range(30), concurrency=1)))
        """
    site.write(script.format(""))
    first = launch(site)
    first.exits(1, "another value of STARTED", 'pass ignore=["STARTED"]', "its processes have different parameters")
    assert "restarting" not in first.err
    site.write(script.format('ignore=["STARTED"]'))
    assert launch(site, "--resume").exits(0).count("435.0") == 3


def test_start_keeps_its_results_and_names_the_variable_that_has_changed(site: Site) -> None:
    cluster = Cluster(site, 1)
    for scale, says in ((1, ""), (2, "SCALE")):
        site.write(f"SCALE = {scale}\ndef f(n): return SCALE\nwith standin.start() as job: print(job.map(f, [0]))")
        cluster.start()
        assert cluster.exits(0, says) == "[1]\n"


CAMPAIGN = """
    import functools, json
    def task(name, rate, n):
        log("runs", name, rate, n)
        time.sleep(0.03)
        return (n * 31 + rate + len(name)) % 1_000_003
    def run(map):
        results = []
        for name, rate, inputs, rounds in json.load(open("steps.json")):
            for _ in range(rounds):
                before, inputs = inputs, map(functools.partial(task, name, rate), inputs, name=name)
                for n in before:
                    log("received", name, rate, n)
            results.append(inputs)
        return results
    if sys.argv[1:]:
        log = lambda *_: None
        time.sleep = log
        print(run(lambda f, inputs, name: list(map(f, inputs))))
    else:
        with standin.Job() as job:
            log("pids", os.getpid())
            print(run(job.map), flush=True)
            wait_for("done")
    """


@pytest.mark.parametrize("seed", seeds())
def test_random_edits_under_faults_give_the_results_of_a_fresh_run(site: Site, seed: int) -> None:
    chance, numbers = random.Random(seed), itertools.count(2_000_000)

    def step() -> list[Any]:
        return [chance.choice(["fit", "score"]), chance.randrange(3), list(itertools.islice(numbers, 8)), 2]

    steps, finished = [step() for _ in range(4)], set[str]()
    site.write(CAMPAIGN)
    for version in range(4):
        for name in ("pids", "received"):
            (site.root / name).write_text("")
        (site.root / "steps.json").write_text(json.dumps(steps))
        if version == 3:
            site.touch("done")
        launcher, lines = launch(site, *["--resume"][:version]), chance.randrange(1, 60)
        wait_until("results have arrived", lambda: len(site.lines("received")) >= lines)  # noqa: B023
        with contextlib.suppress(ProcessLookupError):
            os.kill(int(chance.choice(site.lines("pids"))), signal.SIGKILL)
        if version == 3:
            assert site.python("job.py", "sequential").exits(0) in launcher.exits(0)
        else:
            wait_until("more have arrived", lambda: len(site.lines("received")) >= lines + 20)  # noqa: B023
            launcher.signal_group(chance.choice([signal.SIGINT, signal.SIGKILL]))
            launcher.child.wait()
            wait_until("the processes have ended", lambda: not site.survivors())
        assert not finished.intersection(take_runs(site))
        finished.update(site.lines("received"))
        chance.choice(steps)[2].insert(chance.randrange(4), next(numbers))
        chance.shuffle(inputs := chance.choice(steps)[2])
        inputs.pop()
        chance.choice(steps)[1] = chance.randrange(3)
        chance.choice(steps)[3] = chance.randrange(1, 4)
        steps.append(step())
        chance.shuffle(steps)
        steps.pop()
