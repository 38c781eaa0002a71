"""Stored values, scopes and loops, and the cost of large results and progress."""

import functools
import signal

import pytest
from harness import Cluster, Site, wait_until

ENTRIES = pytest.mark.parametrize("entry", ["Job", "start"])
#: `is_deleted` waits, because values are deleted in the background.
HELPERS = """
    def is_deleted(handle):
        deadline = time.monotonic() + 60
        while time.monotonic() < deadline:
            try:
                job.scope(lambda: job.fetch(handle), name="probe")
            except standin.JobError as error:
                return "no longer exists" in str(error)
            time.sleep(0.1)
    def refusal(call, *arguments, **options):
        try:
            call(*arguments, **options)
        except (standin.JobError, standin.TaskFailed, TypeError) as error:
            return str(error)
"""


@ENTRIES
def test_a_shuffle_passes_only_handles_through_the_script(site: Site, entry: str) -> None:
    code = f"""
        import dataclasses
        def main(job):
            @dataclasses.dataclass
            class Row:
                number: int
                text: str
            def split(n):
                return [standin.store([Row(3 * n + part, "x" * 100_000)]) for part in range(3)]
            # It does not mention the class.
            def merge(column):
                return standin.store([row for rows in standin.fetch(column) for row in rows])
            rows = job.map(split, range(20))
            assert rows[0][0].nbytes > 100_000
            merged = job.map(merge, zip(*rows))
            assert job.fetch(merged[1]) == [Row(3 * n + 1, "x" * 100_000) for n in range(20)]
            assert len(set(merged + merged)) == 3 and job.fetch([]) == []
            print([rows[0].number for rows in job.fetch(merged)])
            print(job.map(lambda at: standin.fetch(merged[at])[-1].number, range(3)))
        with standin.{entry}() as job:
            main(job)
    """
    assert site.run(code).exits(0) == "[0, 1, 2]\n[57, 58, 59]\n"


@ENTRIES
def test_scopes_loops_and_release_delete_what_is_not_reachable(site: Site, entry: str) -> None:
    code = f"""
    def value(text):
        return job.once(lambda: standin.store(text), name="value")
    def inner():
        leaked.append(value("dropped"))
        return value("nested")
    def outer(text):
        nested = job.scope(inner, ignore=["leaked"])
        leaked.append(value("dropped too"))
        return {{"kept": job.once(lambda: standin.store((text, nested)))}}
    def step(round, state):
        leaked.append(state)
        state = job.once(lambda: standin.store(standin.fetch(state) + [round]))
        return state if round < 2 else standin.Break(state)
    leaked = []
    with standin.{entry}() as job:
        kept = job.scope(outer, "top", ignore=["leaked"])["kept"]
        last = job.iterate(step, value([]), ignore=["leaked"])
        initial = leaked.pop(2)
        job.release({{"all": [initial]}})
        print([is_deleted(handle) for handle in [*leaked, initial]])
        text, nested = job.fetch(kept)
        print(text, job.fetch(nested), job.fetch(last))
        print("no longer exists" in refusal(job.map, standin.fetch, leaked[:1]))
        print("call `job.fetch` within `job.scope`" in refusal(job.release, kept))
    """
    output = site.run(HELPERS + code).exits(0)
    assert output == f"{[True] * 5}\ntop nested [0, 1, 2]\nTrue\nTrue\n"


def test_each_misuse_of_a_handle_or_scope_is_explained(site: Site) -> None:
    code = """
    from concurrent.futures import ThreadPoolExecutor
    def in_thread():
        with ThreadPoolExecutor() as pool:
            return pool.submit(job.map, abs, [1]).result()
    def escape():
        streams.append(job.results(wait_for, ["never"]))
    def own_error():
        raise TypeError("its own error")
    streams = []
    with standin.start() as job:
        foreign = job.once(lambda: standin.store("first"), name="value")
    with standin.start() as job:
        handle = job.once(lambda: standin.store("other"), name="value")
        job.scope(escape, ignore=["streams"])
        for text, *call in [
            ("only a task can store", standin.store, 1),
            ("call `job.fetch`", standin.fetch, handle),
            ("takes a handle from `store`", job.fetch, [1]),
            ("stored value", job.fetch, foreign),
            ("save the value itself", job.once, lambda: standin.save([standin.store(1)])),
            ("cannot fetch what it has stored", job.once, lambda: standin.fetch(standin.store(1))),
            ("the value cannot be pickled", job.once, lambda: standin.store(n for n in [])),
            ("cannot contain a handle", job.finish, [handle]),
            ("cannot finish within a scope", job.scope, job.finish, 1),
            ("`job.release` cannot be called", job.scope, job.release, handle),
            ("another thread is running a scope", job.scope, in_thread),
            ("has ended with its scope", next, streams[0]),
            ("its own error", job.scope, own_error),
        ]:
            assert text in (found := str(refusal(*call))), (text, found)
        print(job.finish(job.fetch(handle)))
    """
    assert site.run(HELPERS + code).exits(0) == "other\n"


REUSED = """
    class Scale:
        FACTOR = 2
    def load(name):
        log("runs", name)
        return standin.store(int(open(name).read()))
    def scale(handle):
        number = standin.fetch(handle)
        assert number < 2 or os.path.isdir("fixed")
        log("runs", "scale")
        return standin.store(number * Scale.FACTOR)
    def prepare(names):
        log("runs", "scope")
        return job.map(scale, job.map(load, names), attempts=1, concurrency=1)
    def add(handles):
        log("runs", "add")
        return sum(standin.fetch(handles))
    with standin.Job() as job:
        print(job.map(add, [job.scope(prepare, ["a", "b"])]))
        sys.exit(3)
"""


def test_a_later_run_reuses_a_scope_unless_what_it_reaches_has_changed(site: Site) -> None:
    run = functools.partial(rerun, site)
    (site.root / "a").write_text("1")
    (site.root / "b").write_text("2")
    assert run(REUSED, 70, "AssertionError") == ("", "a b scale scope")
    (site.root / "fixed").mkdir()
    assert run(REUSED, 3) == ("[6]\n", "add scale scope")
    assert run(REUSED.replace("sum(", "max("), 3) == ("[4]\n", "add")
    (site.root / "a").write_text("10")
    assert run(REUSED, 3, "because a has changed") == ("[24]\n", "a add b scale scale scope")
    edited = REUSED.replace("FACTOR = 2", "FACTOR = 3")
    assert run(edited, 3, "Scale.FACTOR has changed") == ("[36]\n", "a add b scale scale scope")


def rerun(site: Site, code: str, status: int, *errors: str) -> tuple[str, str]:
    (site.root / "runs").write_text("")
    return site.run(code).exits(status, *errors), " ".join(sorted(site.lines("runs")))


def test_a_scope_depends_on_what_its_own_function_reads_and_lists(site: Site) -> None:
    code = """
        import glob
        def total(scale):
            log("runs", "scope")
            names = glob.glob("*.in") + [f"in/{name}" for name in os.listdir("in")]
            numbers = sorted(int(open(name).read()) for name in names)
            return sum(job.map(abs, numbers)) * int(open(scale).read())
        with standin.Job() as job:
            print(job.scope(total, "scale"))
            sys.exit(3)
    """
    (site.root / "in").mkdir()
    (site.root / "in/a").write_text("1")
    (site.root / "scale").write_text("1")
    assert [rerun(site, code, 3) for _ in range(2)] == [("1\n", "scope"), ("1\n", "")]
    for name, text, changed, total in [
        ("scale", "10", "scale", 10),
        ("in/a", "2", "in/a", 20),
        ("in/b", "3", "in", 50),
        ("c.in", "1", "*.in", 60),
    ]:
        (site.root / name).write_text(text)
        assert rerun(site, code, 3, f"because {changed} has changed") == (f"{total}\n", "scope")
    (site.root / "c.out").write_text("")
    assert rerun(site, code, 3) == ("60\n", "")


def test_an_unfinished_scope_keeps_its_tasks_after_an_edit_and_its_result_belongs_to_the_new_arguments(
    site: Site,
) -> None:
    code = """
        def invert(n):
            log("runs", n)
            return 6 // n
        def total(numbers):
            outcomes = dict(job.results(invert, numbers, attempts=1))
            return sum(outcomes.values())
        with standin.Job() as job:
            print(job.scope(total, [1, 2, 0]))
            sys.exit(3)
    """
    assert rerun(site, code, 1, "TypeError") == ("", "0 1 2")
    assert rerun(site, code.replace("2, 0", "2, 3"), 3) == ("11\n", "3")
    assert rerun(site, code, 1, "TypeError") == ("", "0 1 2")
    skipping = code.replace("outcomes.values()", "it for it in outcomes.values() if type(it) is int")
    assert rerun(site, skipping, 3) == ("9\n", "0")
    assert rerun(site, skipping, 3, "a task has failed in a finished scope", "STANDIN_REDO=total") == ("9\n", "")


@ENTRIES
def test_a_step_must_not_change_a_variable_unless_that_is_ignored(site: Site, entry: str) -> None:
    code = f"""
        import random
        numbers, history = random.Random(1), []
        def step(round, total):
            history.append(total)
            return total + numbers.randrange(1, 2) if round < 3 else standin.Break(total)
        with standin.{entry}() as job:
            print(job.iterate(step, 0, ignore=["history"]))
    """
    site.run(code).exits(1, "`step` has changed `numbers`")
    assert site.run(code.replace("numbers.randrange(1, 2)", "1")).exits(0) == "3\n"
    cached = code.replace("random.Random(1)", "__import__('collections').defaultdict(int)").replace(
        "numbers.randrange(1, 2)", "numbers[round]"
    )
    assert site.run(cached).exits(0, "`step` may have changed `numbers`") == "0\n"


def test_a_loop_starts_again_after_a_change_of_its_input_but_not_of_a_file_that_it_writes(site: Site) -> None:
    code = """
        def step(round, total):
            log("runs", round)
            open("model", "w").write(str(round))
            if round == 3 and not os.path.isdir("fixed"):
                sys.exit(3)
            total += sum(job.map(lambda name: int(open(name).read()), ["a", "model"]))
            return total if round < 3 else standin.Break(total)
        with standin.Job() as job:
            print(job.iterate(step, 0))
            sys.exit(4)
    """
    run = functools.partial(rerun, site, code)
    (site.root / "a").write_text("1")
    assert run(3) == ("", "0 1 2 3")
    assert run(3, "model has changed") == ("", "3")
    (site.root / "a").write_text("10")
    (site.root / "fixed").mkdir()
    assert run(4, "because a has changed") == ("46\n", "0 1 2 3")
    assert run(4) == ("46\n", "")
    (site.root / "a").write_text("20")
    assert run(4, "because a has changed") == ("86\n", "0 1 2 3")


@ENTRIES
def test_a_slow_process_and_a_replacement_skip_what_the_others_have_finished(site: Site, entry: str) -> None:
    site.write(f"""
        machine = os.environ["MACHINE"]
        def sort():
            log("entered", machine)
            rows = job.map(lambda n: [standin.store([n * 3 + part] * 30_000) for part in range(3)], range(4))
            if machine == "2":
                log("is-slow")
                wait_for("passed")
                # Only the end of the scope can interrupt this stage.
                job.once(lambda: wait_for("never"))
            wait_for("is-slow")
            return job.map(lambda column: standin.store(sum(standin.fetch(column), [])), zip(*rows), name="merge")
        def grow(round, handle):
            while round == 3 and not os.path.isdir("go"):
                time.sleep(0.01)
            return standin.store(standin.fetch(handle) + [round])
        def step(round, handles):
            log("rounds", machine, round)
            handles = job.map(lambda handle: grow(round, handle), handles)
            return handles if round < 3 else standin.Break(handles)
        with standin.{entry}(**({{"ignore": ["machine"]}} if {entry == "Job"} else {{}})) as job:
            parts = job.scope(sort)
            log("passed", machine)
            parts = job.iterate(step, parts)
            print(job.finish([sum(part) for part in job.fetch(parts)]))
    """)
    cluster = Cluster(site, 3)
    cluster.start()
    wait_until("all are in the last round", lambda: {"0 3", "1 3", "2 3"} <= set(site.lines("rounds")))
    cluster.destroy(1)
    entered, rounds = site.lines("entered"), len(site.lines("rounds"))
    cluster.start(1)
    wait_until("the replacement has joined the loop", lambda: site.lines("rounds")[rounds:])
    (site.root / "go").mkdir()
    assert cluster.exits(0) == f"{[30_000 * (18 + 4 * part) + 6 for part in range(3)]}\n"
    assert (site.lines("entered"), site.lines("rounds")[rounds:]) == (entered, ["1 3"])


def test_a_job_of_three_processes_finishes_with_a_large_result(site: Site) -> None:
    site.write("""
        with standin.start() as job:
            print(sum(map(len, job.finish(job.map(os.urandom, [1_000_000] * 20)))))
    """)
    output = site.spawn([site.command, "run", "-n", "3", "--", "python", "job.py"]).exits(0)
    assert output.count("] 20000000\n") == 3


def test_a_slice_of_arrow_data_is_stored_without_the_rest(site: Site) -> None:
    code = """
        def slices():
            import pyarrow as pa
            texts = [f"{n:020}" for n in range(20_000)]
            columns = dict(number=range(20_000), text=texts, view=pa.array(texts, pa.string_view()))
            table = pa.table(columns | dict(nested=[[{"n": n}, None] for n in range(20_000)]))
            return [whole.slice(501, 100) for whole in (table, table.to_batches()[0], table[1], table[0].chunk(0))]
        def is_compact(part):
            return part.get_total_buffer_size() < 20_000
        with standin.Job() as job:
            assert job.once(lambda: Exception()) and "pyarrow" not in sys.modules
            results, stored = job.once(lambda: (slices(), standin.store(slices())), name="slices")
            assert results == job.fetch(stored) == slices()
            print(all(map(is_compact, results + job.fetch(stored))), all(job.map(is_compact, slices())))
    """
    assert site.run(code).exits(0) == "True True\n"


def test_progress_is_replicated_at_its_interval_and_when_its_task_is_stopped(site: Site) -> None:
    site.write("""
        def count(_):
            log("starts", step := standin.restore(0))
            while not os.path.isdir("go"):
                log("steps", step := step + 1)
                standin.save(step, force=True)
                time.sleep(0.02)
        with standin.start() as job:
            job.scope(lambda: job.map(count, [0], save_interval=3600))
    """)
    cluster = Cluster(site, 1)
    cluster.start()
    wait_until("the default interval has passed several times", lambda: len(site.lines("steps")) >= 150)
    cluster.machines[0].signal_group(signal.SIGKILL)
    wait_until("all processes have ended", lambda: not site.survivors())
    steps = len(site.lines("steps"))
    cluster.start()
    wait_until("the task has saved again", lambda: len(site.lines("steps")) >= steps + 50)
    cluster.machines[0].signal_group(signal.SIGTERM)
    cluster.exits(143)
    (site.root / "go").mkdir()
    cluster.start()
    cluster.exits(0)
    _, after_kill, after_stop = site.lines("starts")
    assert int(after_kill) < steps - 50 and after_stop == site.lines("steps")[-1]
