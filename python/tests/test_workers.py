"""The life cycle of workers, and what a script learns from its tasks."""

import re

from harness import Site

SINK = """\
import functools, os
SCALE = 1
def note(name):
    with open(name, "a") as file:
        print(os.getpid(), file=file)
def set_up(scale):
    global SCALE
    SCALE = scale
    note("set-up")
@functools.cache
def part():
    return open(f"part-{os.getpid()}", "w")
def write(n):
    print(n * SCALE, file=part())
"""


def test_a_worker_is_set_up_once_survives_exceptions_and_stages_and_flushes_its_files(site: Site) -> None:
    site.write(SINK, "sink.py")
    job = site.run("""
        import functools, glob, sink
        @functools.cache
        def model():
            log("loads", os.getpid())
        def work(n):
            model()
            sink.write(1 // (n % 2) * n)
        with standin.Job(initializer=sink.set_up, initargs=[10]) as job:
            for name in "abc":
                failed = [it for _, it in job.results(work, [1, 2, 3], name=name, attempts=1, concurrency=1) if it]
                name == "b" and model.cache_clear()
        parts = [open(name).read().split() for name in glob.glob("part-*")]
        print([type(it.exception).__name__ for it in failed], parts)
        """)
    assert job.exits(0) == f"['ZeroDivisionError'] [{['10', '30'] * 3}]\n"
    assert (len(site.lines("set-up")), len(site.lines("loads"))) == (1, 2)


def test_an_initializer_applies_only_to_its_own_stage_and_is_a_parameter(site: Site) -> None:
    site.write(SINK, "sink.py")
    script = """
        import sink
        def load(base):
            global BASE
            BASE = base
        def scale(_): return sink.SCALE
        with standin.Job() as job:
            got = [job.map(lambda n: BASE + n, [1], initializer=load, initargs=[base]) for base in (10, 20)]
            got += [job.map(scale, [0], initializer=sink.set_up, initargs=[{}]), job.map(scale, [0], name="plain")]
            job.fail(str(got))
        """
    site.run(script.format(5)).exits(70, "[[11], [21], [5], [1]]")
    site.run(script.format(6)).exits(70, "[[11], [21], [6], [1]]", "initializer.scale has changed")


def test_a_worker_that_leaks_or_has_left_a_subprocess_is_replaced(site: Site) -> None:
    job = site.run("""
        def leak(n):
            vars(sys).setdefault("leaked", []).append(b"x" * (100 << 20))
            time.sleep(0.2)
            return len(sys.leaked)
        def abandon(n):
            if n == 0:
                log("child", subprocess.Popen(["sleep", "600"]).pid)
                raise ValueError
            stat = f"/proc/{open('child').read().strip()}/stat"
            return not os.path.exists(stat) or ") Z " in open(stat).read()
        with standin.Job() as job:
            is_gone = dict(job.results(abandon, [0, 1], concurrency=1, attempts=1))[1]
            print(max(job.map(leak, range(7), concurrency=1)) < 6, is_gone)
        """)
    assert job.exits(0) == "True True\n"


def test_a_shortage_of_memory_costs_no_attempt_and_declared_cores_become_threads(site: Site) -> None:
    job = site.run("""
        def crowded(n):
            try:
                os.mkdir("memory")
            except FileExistsError:
                n % 2 and os.kill(os.getpid(), 9)
                raise MemoryError
            time.sleep(0.5)
            os.rmdir("memory")
            return n
        with standin.Job() as job:
            print(job.map(crowded, range(4), concurrency=4, attempts=1))
            threads = job.once(lambda: os.environ["OMP_NUM_THREADS"], cores=9999, memory="100M")
            print(int(threads) == len(os.sched_getaffinity(0)))
        """)
    assert job.exits(0, "fewer tasks now run together") == "[0, 1, 2, 3]\nTrue\n"


def test_a_task_may_change_its_own_large_array_and_logs_as_the_script_does(site: Site) -> None:
    job = site.run("""
        import logging, numpy
        logging.basicConfig(filename="log", level=logging.INFO, format="%(levelname)s %(message)s")
        def change(array):
            array += 1
            logging.info("sum %d", array.sum())
            assert os.path.exists("tried") or log("tried")
        with standin.Job() as job:
            job.map(change, [numpy.zeros(200_000)], concurrency=1)
        """)
    job.exits(0)
    assert site.lines("log") == ["INFO sum 200000"] * 2


def test_three_processes_get_the_exception_show_one_traceback_and_have_one_writer(site: Site) -> None:
    site.write("""
        class Bad(Exception):
            def __init__(self, name, line):
                super().__init__(f"{name}:{line}")
                self.line = line
        def score(name):
            if name == "b.csv" and not os.path.exists("fixed"):
                raise Bad(name, 7)
            return name
        with standin.Job() as job:
            try:
                names = job.map(score, ["a.csv", "b.csv"], attempts=2)
            except standin.TaskFailed as failure:
                print(isinstance(failure.exception, Bad), failure.exception.line, failure.exception)
                raise
        if job.is_writer:
            log("rows", *names)
        """)
    command = [site.command, "run", "-n", "3", "--", "python", "job.py"]
    failed = site.spawn(command)
    assert failed.exits(70).count("True 7 b.csv:7\n") == 3
    # These lines depend on the speed of the machine.
    text = re.sub(r".*(score: \d/2 done|is much slower|does not respond).*\n", "", failed.err)
    text = re.sub(r"(?<=\[)\d(?=\])|(?<=process )\d", "N", re.sub(r"/[^\s\",]+|'127[^']*'", "PATH", text))
    assert text.splitlines() == [
        "standin: starting 3 processes; to inspect the job: standin status --job PATH",
        "standin: [N] an attempt failed: task 1 of score, 'b.csv': Bad: b.csv:7",
        "[N] Error (PATH, line 23): task 1 with the input 'b.csv' failed: "
        'stage "score", attempt 2 of 2 on process N:',
        "[N] Traceback (most recent call last):",
        '[N]   File "PATH", line 19, in score',
        "[N]     raise Bad(name, 7)",
        "[N] Bad: b.csv:7",
        "standin: the job has failed: 1 task done, 1 failed; to see the tasks: standin tasks --job PATH",
        "standin: the job's data is kept, because the run has not succeeded. To continue, run:",
        "  PATH run -n 3 --resume --dir PATH -- python job.py",
    ]
    site.touch("fixed")
    site.spawn([*command[:2], "--resume", *command[2:]]).exits(0, "finished: 2 tasks done (1 reused, 1 repeated)")
    assert site.lines("rows") == ["a.csv b.csv"]


def test_the_rows_of_finished_tasks_survive_a_killed_worker_and_files_in_cycles_are_closed(site: Site) -> None:
    job = site.run("""
        import glob, gzip
        class Sink:
            def __init__(self):
                self.plain, self.packed = open(f"{os.getpid()}.txt", "w"), gzip.open(f"{os.getpid()}.gz", "wt")
        sink = None
        def write(n, kind):
            global sink
            sink = sink or Sink()
            if n == 2 and kind == "plain" and not os.path.exists("killed"):
                log("killed")
                os.kill(os.getpid(), 9)
            print(n, file=getattr(sink, kind))
        with standin.Job() as job:
            job.map(lambda n: write(n, "plain"), range(4), concurrency=1)
            print(sorted(row for name in glob.glob("*.txt") for row in open(name).read().split()))
            list(map(os.remove, glob.glob("*.gz")))
            job.map(lambda n: write(n, "packed"), range(4), concurrency=1)
        print([gzip.open(name, "rt").read().split() for name in glob.glob("*.gz")])
        """)
    assert job.exits(0) == "['0', '1', '2', '3']\n[['0', '1', '2', '3']]\n"


def test_a_stream_that_another_thread_writes_to_is_left_alone(site: Site) -> None:
    job = site.run("""
        import io, threading
        class Watched(io.BufferedWriter):
            def flush(self):
                log("flushes", writer.is_alive())
                super().flush()
        writer = None
        def work(n):
            global writer, stream, done
            if n == 0:
                stream, done = Watched(io.FileIO("data", "w")), threading.Event()
                writer = threading.Thread(target=done.wait)
                writer.start()
            if n == 2:
                done.set()
                writer.join()
        with standin.Job() as job:
            job.map(work, range(4), concurrency=1)
        """)
    job.exits(0)
    assert set(site.lines("flushes")) == {"False"}


def test_a_model_that_a_later_task_loads_is_no_leak(site: Site) -> None:
    job = site.run("""
        def work(n):
            if n % 2 and not hasattr(sys, "model"):
                sys.model = b"x" * (350 << 20)
            time.sleep(0.25)
            return os.getpid()
        with standin.Job() as job:
            print(len(set(job.map(work, range(4), concurrency=1))))
        """)
    assert job.exits(0) == "1\n"


def test_the_log_of_a_module_gets_all_records_with_its_own_formatter(site: Site) -> None:
    site.write("import logging\nlog = logging.getLogger(__name__)\ndef work(n): log.warning('task %d', n)", "lib.py")
    site.run("""
        import lib, logging
        class Upper(logging.Formatter):
            def format(self, record): return record.getMessage().upper()
        handler = logging.FileHandler("records", mode="w")
        handler.setFormatter(Upper())
        lib.log.addHandler(handler)
        with standin.Job() as job:
            job.map(lib.work, range(2), concurrency=1)
        lib.log.warning("the end")
        """).exits(0)
    assert site.lines("records") == ["TASK 0", "TASK 1", "THE END"]


def test_a_large_exception_keeps_its_small_attributes_and_the_summary_counts_all_failures(site: Site) -> None:
    job = site.run("""
        def fail(n): raise subprocess.CalledProcessError(n, "tool", stderr=os.urandom(20_000))
        with standin.Job() as job:
            for n in range(1, 16):
                ((_, failure),) = job.results(fail, [n], attempts=1, name=str(n))
            print(failure.exception.returncode, failure.exception)
        """)
    assert job.exits(0, "0 tasks done, 15 failed") == "15 Command 'tool' returned non-zero exit status 15.\n"


def test_a_lone_machine_refuses_a_task_that_needs_more_memory_than_it_has(site: Site) -> None:
    site.run('with standin.Job() as job: job.map(abs, [1], memory="900T")').exits(1, "but this machine has")
