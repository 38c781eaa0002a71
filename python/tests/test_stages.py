"""The calls of a job on one machine."""

import pytest
from harness import Cluster, Site


def test_a_script_needs_no_settings_and_no_main_guard(site: Site) -> None:
    job = site.run("""
        import functools
        with standin.start() as job:
            offset = job.once(lambda: 7)
            print(job.map(lambda n: n * n + offset, range(4)), job.map(abs, []))
            print(job.map(functools.partial(pow, 2), iter([1, 10])), job.map(str, [None, b"", (1,), {2: 3}]))
            print(job.finish({"a": 1}))
        standin.save(1)
        print(standin.restore("outside"))
    """)
    assert job.exits(0) == "[7, 8, 11, 16] []\n[2, 1024] ['None', \"b''\", '(1,)', '{2: 3}']\n{'a': 1}\noutside\n"
    assert job.err == ""


def test_a_failure_shows_the_input_the_machine_and_the_traceback(site: Site) -> None:
    job = site.run("""
        def invert(row):
            log("runs", row["x"])
            return (lambda: 1 / row["x"])()
        with standin.start() as job:
            job.map(invert, [{"x": 1}, {"x": 0}], attempts=2)
    """)
    job.exits(70)
    message = job.err[job.err.rindex("Error (") :]
    for part in ["{'x': 0}", 'stage "invert"', "on peer-1", 'job.py", line 15, in <lambda>\n', "\nZeroDivisionError"]:
        assert part in message
    assert sorted(site.lines("runs")) == ["0", "0", "1"]


def test_results_continue_after_a_failure_and_permanent_prevents_retries(site: Site) -> None:
    job = site.run("""
        def check(n):
            log("runs", n)
            if n == 1:
                raise standin.Permanent("odd \\x1b[2J")
            return n
        with standin.start() as job:
            outcomes = dict(job.results(check, range(3)))
            failure = outcomes.pop(1)
            print(sorted(outcomes.items()), failure.index, failure.input, "odd \\\\x1b[2J" in str(failure))
    """)
    assert job.exits(0) == "[(0, 0), (2, 2)] 1 1 True\n"
    assert sorted(site.lines("runs")) == ["0", "1", "2"]


def test_leaving_a_loop_cancels_the_other_tasks(site: Site) -> None:
    job = site.run("""
        def work(n):
            if n:
                log("sleeper", os.getpid())
                time.sleep(600)
            wait_for("sleeper")
            return n
        with standin.start() as job:
            for index, result in job.results(work, [0, 1], concurrency=2):
                break
            while os.path.exists("/proc/" + open("sleeper").readline().strip()):
                time.sleep(0.01)
            print(index, job.map(work, [0]))
    """)
    assert job.exits(0) == "0 [0]\n"


def test_a_timeout_ends_stuck_native_code_and_its_subprocess(site: Site) -> None:
    job = site.run("""
        def stuck(_):
            import ctypes
            log("children", subprocess.Popen(["setsid", "sleep", "600"]).pid)
            signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
            ctypes.PyDLL(None).sleep(600)
        with standin.start() as job:
            try:
                job.map(stuck, [0], timeout=3, attempts=1)
            except standin.TaskFailed as failure:
                print("time" in failure.reason)
            while os.path.exists("/proc/" + open("children").readline().strip() + "/exe"):
                time.sleep(0.01)
    """)
    assert job.exits(0) == "True\n"


def test_a_task_continues_from_its_last_save_after_each_timeout(site: Site) -> None:
    job = site.run("""
        import multiprocessing
        def count(last):
            # This starts a helper process, which ignores the signal.
            multiprocessing.get_context("spawn").Lock()
            log("starts")
            if len(open("starts").readlines()) == 3:
                return standin.restore(0)
            for step in range(standin.restore(0), last):
                log("steps", step)
                time.sleep(0.02)
                standin.report_progress(step / last)
                standin.save(step + 1)
        with standin.start() as job:
            print(*job.map(count, [10_000], timeout=2, grace_period=30))
    """)
    saved = int(job.exits(0))
    assert saved >= 2 and site.lines("steps") == [str(step) for step in range(saved)]


def test_gpu_tasks_see_their_own_device_and_free_it_with_their_stage(site: Site) -> None:
    job = site.run(
        """
        def device(n):
            log("started", n)
            while len(open("started").readlines()) < 2:
                time.sleep(0.01)
            return os.environ["CUDA_VISIBLE_DEVICES"], os.getpid()
        with standin.start() as job:
            devices, workers = zip(*job.map(device, range(2), gpus=1))
            print(sorted(devices), [os.path.exists(f"/proc/{pid}") for pid in workers])
        """,
        CUDA_VISIBLE_DEVICES="4,7",
    )
    assert job.exits(0) == "['4', '7'] [False, False]\n"


def test_tasks_get_the_environment_of_the_script_but_not_its_token(site: Site) -> None:
    site.write("""
        def look(_):
            import helper
            variables = [os.environ.get(name) for name in ("STANDIN_TOKEN", "LATE", "OMP_NUM_THREADS")]
            return helper.VALUE, os.path.basename(os.getcwd()), variables, sys.stdin.read()
        with standin.start() as job:
            job.map(abs, range(8))
            os.mkdir("inner")
            os.chdir("inner")
            log("helper.py", "VALUE = 5")
            sys.path.append(os.getcwd())
            os.environ["LATE"] = "yes"
            print(job.map(look, [0]))
    """)
    cluster = Cluster(site, 1)
    cluster.start()
    assert cluster.exits(0) == "[(5, 'inner', [None, 'yes', '1'], '')]\n"


def test_tasks_get_the_options_of_the_interpreter(site: Site) -> None:
    site.write("""
        sys.setrecursionlimit(9999)
        with standin.start() as job:
            print(job.once(lambda: (sys.flags.optimize, sys.warnoptions, sys.getrecursionlimit())))
    """)
    assert site.python("-O", "-W", "error", "job.py").exits(0) == "(1, ['error'], 9999)\n"


@pytest.mark.parametrize("redirection", ["2>&-", "2>/dev/full", "2> >(:)"])
def test_a_broken_standard_error_changes_neither_the_failure_nor_the_status(site: Site, redirection: str) -> None:
    site.write("""
        import ctypes
        def fail():
            raise standin.Permanent("the real cause")
        with standin.start() as job:
            ctypes.CDLL(None).dprintf(2, b"from a library")
            try:
                job.once(fail)
            except standin.TaskFailed as error:
                log("errors", error)
                raise
    """)
    assert site.spawn(["bash", "-c", f"exec python job.py {redirection}"]).exits(70) == ""
    assert "Permanent: the real cause" in site.lines("errors")[-1]


def test_a_large_array_is_stored_once_and_cannot_be_changed(site: Site) -> None:
    job = site.run("""
        import numpy as np
        def look(item):
            row, array = item
            mapping = next(it for it in open("/proc/self/maps") if "memfd:standin" in it or "/#" in it).split()[0]
            start, end = (int(address, 16) for address in mapping.split("-"))
            return array[row].sum(), array.flags.writeable, (end - start) // array.nbytes
        with standin.start() as job:
            for order in "CF":
                array = np.arange(1e6).reshape((1000, 1000), order=order)
                results = job.map(look, [(row, array) for row in range(20)])
                print(results == [(array[row].sum(), False, 1) for row in range(20)])
    """)
    assert job.exits(0) == "True\nTrue\n"


def test_what_many_inputs_contain_is_stored_once_and_keeps_its_references(site: Site) -> None:
    job = site.run("""
        import numpy as np
        def stage_files():
            links = [f"/proc/self/fd/{name}" for name in os.listdir("/proc/self/fd")]
            names = {link: os.readlink(link) for link in links if os.path.exists(link)}
            return [os.stat(link).st_size for link, name in names.items() if "memfd" in name or "/#" in name]
        def change(input):
            numbers, words, n = input
            numbers += n
            words.append(n)
            return numbers[0] == n and len(words) == 10_001 and max(stage_files()) < 1e6
        class Node:
            __slots__ = ["mark"]
            def __hash__(self):
                return 1
        numbers, words = np.zeros(10_000), list(map(str, range(10_000)))
        graph = {Node(): n for n in range(600)}
        nodes, large = list(graph), np.zeros(1 << 20)
        class Holder:
            def __call__(self, _):
                return large[0], [[] for _ in range(100_000)][0]
        with standin.start() as job:
            print(all(job.map(change, [(numbers, words, n) for n in range(200)])))
            pairs = [(graph, node) for node in nodes]
            print(job.map(lambda pair: max(stage_files()) < 1e6 and pair[0][pair[1]], pairs, key=len)[:3])
            print(job.map(lambda it: it[0][it[1][it[2]]], [(graph, nodes, n) for n in range(3)]))
            texts = [[f"{n} {word}" for word in words[:3000]] for n in range(10)]
            pairs = [(first, second) for first in texts for second in texts]
            print(sum(job.map(lambda pair: max(stage_files()) < 1e6 and pair[0] == pair[1], pairs)))
            days = [[float(n)] * 500 for n in range(1200)]
            windows = [days[n : n + 2] for n in range(1199)]
            print(job.map(lambda pair: pair[0][1][0], [(window, n) for window in windows for n in (0, 1)])[-1])
            chain = [{}]
            for _ in range(5000):
                chain.append({"previous": chain[-1]})
            print(job.map(lambda it: it[0][-1] is it[1], [(chain, chain[-1], n) for n in (0, 1)], key=len))
            job.map(Holder(), [0])
            print(len(job.once(stage_files)))
    """)
    # The current stage's file has one descriptor for its mapping, and one for subprocesses.
    assert job.exits(0) == "True\n[0, 1, 2]\n[0, 1, 2]\n10\n1199.0\n[True, True]\n2\n"


def test_inputs_share_the_definitions_of_the_function(site: Site) -> None:
    job = site.run("""
        import functools
        import numpy as np
        scale, ballast, big = 1, bytes(500_000), np.zeros((1000, 1000))
        class Item:
            def value(self):
                return scale + len(ballast)
        @functools.cache
        def fibonacci(n):
            return n if n < 2 else fibonacci(n - 1) + fibonacci(n - 2)
        def work(item):
            global scale
            scale = fibonacci(50)
            mapping = next(it for it in open("/proc/self/maps") if "memfd:standin" in it or "/#" in it).split()[0]
            start, end = (int(address, 16) for address in mapping.split("-"))
            return item.value(), end - start < 1_000_000
        with standin.start() as job:
            print(set(job.map(work, [Item() for _ in range(50)])), job.once(lambda: big[0]).flags.writeable)
    """)
    assert job.exits(0) == "{(12586769025, True)} True\n"


def test_a_result_does_not_depend_on_the_globals_of_its_class(site: Site) -> None:
    job = site.run("""
        import threading
        OPENED = []
        def model(size):
            class Model:
                def fit(self):
                    OPENED.append(threading.Lock())
                    self.size = size
                    return self
            return Model()
        with standin.start() as job:
            print([fitted.size for fitted in job.map(lambda it: it.fit(), [model(1), model(2)])])
    """)
    assert job.exits(0) == "[1, 2]\n"


def test_workers_and_stages_draw_different_random_numbers(site: Site) -> None:
    job = site.run("""
        from random import gauss, random
        from numpy.random import rand
        with standin.start() as job:
            draws = [job.map(lambda _: (random(), gauss(0, 1), rand()), range(4)) for _ in range(2)]
            print(len({number for stage in draws for task in stage for number in task}))
    """)
    assert job.exits(0) == "24\n"


def test_a_seed_in_a_task_applies_to_objects_that_hold_the_global_generator(site: Site) -> None:
    job = site.run("""
        import numpy as np
        from scipy.stats import norm
        def draw(seed):
            np.random.seed(seed)
            return norm.rvs()
        with standin.start() as job:
            print(job.map(draw, range(4)) == list(map(draw, range(4))))
            norm = job.once(lambda: norm(0, 1))
            print(job.map(draw, range(4)) == list(map(draw, range(4))))
    """)
    assert job.exits(0) == "True\nTrue\n"


def test_what_tasks_add_to_a_class_ends_with_their_stage(site: Site) -> None:
    job = site.run("""
        class Cache:
            pass
        def work(_):
            Cache.table = getattr(Cache, "table", SCALE)
            return Cache.table, os.getpid()
        with standin.start() as job:
            SCALE = 1
            ((first, worker),) = job.map(work, [0])
            SCALE = 2
            print(first, job.map(work, [0]) == [(2, worker)])
    """)
    assert job.exits(0) == "1 True\n"


def test_another_thread_can_close_the_results(site: Site) -> None:
    job = site.run("""
        import threading
        with standin.start() as job:
            outcomes = job.results(time.sleep, [600])
            threading.Timer(0.5, outcomes.close).start()
            print(list(outcomes))
    """)
    assert job.exits(0) == "[]\n"


@pytest.mark.parametrize(
    ("call", "status", "advice"),
    [
        ("job.map(abs, [1], timeout=-1)", 1, "timeout must be a number of seconds"),
        ("job.map(abs, [1], attempts=0)", 1, "attempts must be an integer from 1"),
        ("job.map(abs, [1], retries=2)", 1, "unknown option 'retries'"),
        ("job.map([1], abs)", 1, "must be a function"),
        ("import asyncio; job.map(asyncio.sleep, [1])", 1, "calls it with `asyncio.run`"),
        (
            "A = type('A', (), {}); nodes = {A() for _ in range(12)}; [setattr(a, 'all', {*nodes}) for a in nodes]\n"
            "    job.map(id, [nodes])",
            1,
            "refer to each other); pass `key=`",
        ),
        ("job.map(lambda _: job.once(int), [1])", 1, "a task cannot use the job"),
        ("job.map(lambda _: standin.start(), [1], attempts=1)", 70, "a task cannot start a job"),
        ("job.map(lambda _: (n for n in [1]), [1])", 70, "the result cannot be pickled"),
        ("job.map(lambda _: sys.exit(0), [1], attempts=1)", 70, "SystemExit: 0"),
        ("job.map(os._exit, [0], attempts=1)", 70, "process exited with status 0"),
        ("job.finish(1); job.map(abs, [1])", 1, "the job has ended"),
        ("job.fail('no data')", 70, "the job failed: no data"),
    ],
)
def test_a_mistake_gets_a_clear_error(site: Site, call: str, status: int, advice: str) -> None:
    site.run(f"with standin.start() as job:\n    {call}").exits(status, advice)


def test_an_invalid_setting_is_named(site: Site) -> None:
    site.run("standin.start()", STANDIN_PEERS="many").exits(1, "STANDIN_PEERS")


@pytest.mark.parametrize(
    "run", ["subprocess.getoutput(command)", "os.popen(f'trap : TERM; ({command}); exec sleep 9 >&-').read()"]
)
def test_the_output_of_an_interrupted_subprocess_does_not_become_progress(site: Site, run: str) -> None:
    job = site.run(f"""
        def collect(_):
            lines = standin.restore([])
            for pause in ["true", "test -e paused || {{ touch paused; sleep 600; }}"][len(lines):]:
                command = f"printf a; {{pause}}; printf b"
                lines.append({run})
                standin.save(lines)
            return lines
        with standin.start() as job:
            print(*job.map(collect, [0], timeout=3, grace_period=30))
    """)
    assert job.exits(0) == "['ab', 'ab']\n"


@pytest.mark.parametrize(
    "start",
    [
        "subprocess.Popen([sys.executable, 'server.py'])",
        "subprocess.Popen([sys.executable, 'server.py']).pid",
        *(f"multiprocessing.get_context('{how}').Process(target=serve).start()" for how in ["fork", "forkserver"]),
    ],
)
def test_a_failure_of_an_interrupted_server_does_not_become_progress(site: Site, start: str) -> None:
    server = """
        import fcntl
        def serve():
            fcntl.flock(file := open("lock", "w"), fcntl.LOCK_EX)
            log("ready")
            time.sleep(600)
    """
    site.write(server + "    serve()", "server.py")
    job = site.run(f"""{server}
        import multiprocessing
        def ask(_):
            if os.path.exists("ready"):
                return standin.restore("nothing")
            server = {start}
            wait_for("ready")
            fcntl.flock(open("lock"), fcntl.LOCK_EX)
            time.sleep(0.3)
            standin.save("the server has failed")
        with standin.start() as job:
            print(job.map(ask, [0], timeout=5, grace_period=30, attempts=9))
    """)
    assert job.exits(0) == "['nothing']\n"


@pytest.mark.parametrize("after_save", ["pass", "raise OSError('the next attempt has nothing left to save')"])
def test_a_second_part_of_a_task_cannot_restore_the_progress_of_the_first(site: Site, after_save: str) -> None:
    job = site.run(f"""
        def add(n):
            if not (total := standin.restore(0)):
                standin.save(total := n)
                {after_save}
            return total
        with standin.start() as job:
            job.map(lambda n: (add(n), add(n)), [1])
    """)
    job.exits(70, "a task has one progress value")


def test_all_tasks_agree_on_the_hash_of_a_string(site: Site) -> None:
    site.write("""
        with standin.start() as job:
            print(job.once(lambda: hash("word")))
    """)
    first, second, seeded = (site.python(**it).exits(0) for it in [{}, {}, {"PYTHONHASHSEED": "1"}])
    assert first == second != seeded


def test_the_end_of_a_pipe_from_an_interrupted_fork_does_not_become_progress(site: Site) -> None:
    job = site.run("""
        def collect(_):
            if text := standin.restore(""):
                return text
            source, sink = os.pipe()
            if os.fork() == 0:
                os.dup2(sink, 1)
                os.execlp("sh", "sh", "-c", "printf a; test -e paused || { touch paused; sleep 600; }; printf b")
            os.close(sink)
            with open(source) as pipe:
                standin.save(text := pipe.read())
            return text
        with standin.start() as job:
            print(job.map(collect, [0], timeout=2, grace_period=30, attempts=9))
    """)
    assert job.exits(0) == "['ab']\n"


def test_an_input_that_a_task_could_tell_from_its_global_copy_causes_a_warning(site: Site) -> None:
    job = site.run("""
        import dataclasses, logging, numpy, random, warnings
        class Model:
            def __call__(self):
                return 1
        @dataclasses.dataclass
        class Settings:
            rate: int = 1
        points, models, settings, row = [[0], [3]], [Model(), Model()], Settings(), numpy.ones(3)
        singletons = [logging.getLogger("job"), random.choice, numpy.random.normal, ...]
        with standin.start() as job:
            for function, inputs in [
                (lambda chunk: [q is chunk[0] for q in points], [[p] for p in points]),
                (lambda model: model in models, models),
                (lambda p: p in points, points),
                (lambda pair: pair[0].rate * settings.rate, [(settings, 1)]),
                (lambda pair, f=numpy.sqrt: f(pair[0](row * pair[1])), [(numpy.sqrt, numpy.ones(3))]),
                (lambda _: len(singletons), singletons),
            ]:
                with warnings.catch_warnings(record=True) as caught:
                    job.map(function, inputs)
                print([str(warning.message).split("`")[1] for warning in caught], end="")
    """)
    assert job.exits(0) == "['list']['Model'][][][][]"


def test_each_task_starts_in_the_directory_of_the_script(site: Site) -> None:
    job = site.run("""
        with standin.start() as job:
            print(job.map(lambda _: (os.getcwd(), os.chdir("/")), range(3), concurrency=1).count((os.getcwd(), None)))
    """)
    assert job.exits(0) == "3\n"


@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
def test_a_task_can_pass_the_functions_of_the_script_to_multiprocessing(site: Site, method: str) -> None:
    job = site.run(f"""
        import collections, functools, multiprocessing
        Box = collections.namedtuple("Box", "n")
        def prepare(value):
            global factor
            factor = value
        @functools.cache
        def scale(box):
            return Box(box.n * factor)
        def main(n):
            with multiprocessing.get_context("{method}").Pool(1, prepare, [n]) as pool:
                return pool.map(scale, [Box(3)])[0].n
        with standin.start() as job:
            print([job.map(main, [n], attempts=1) for n in (1, 2)])
    """)
    assert job.exits(0) == "[[3], [6]]\n"


def test_large_arrays_of_any_layout_are_shared(site: Site) -> None:
    job = site.run("""
        import numpy as np
        def look(item):
            mapping = next(it for it in open("/proc/self/maps") if "memfd:standin" in it or "/#" in it).split()[0]
            start, end = (int(address, 16) for address in mapping.split("-"))
            array = item[0]
            return array, start <= array.ctypes.data < end < start + 2 * array.nbytes and not array.flags.writeable
        cube = np.arange(210_000).reshape(50, 60, 70)
        np.save("cube", cube)
        arrays = [cube[::-1, 1:], cube.transpose(1, 2, 0)[1:], cube.view("M8[s]"), cube.view("i4,i4")[:, 1:], cube.T]
        arrays += [np.broadcast_to(cube[0], cube.shape), np.load("cube.npy", "r"), np.load("cube.npy", "r+")]
        with standin.start() as job:
            for at, array in enumerate(arrays):
                copy, is_shared = job.map(look, [[array], [array]], key=len)[1]
                assert is_shared and np.array_equal(copy, array) and copy.flags.writeable, at
                assert (type(copy), np.isfortran(copy)) == (type(array), np.isfortran(array)), at
    """)
    job.exits(0)


@pytest.mark.parametrize(("arrays", "warnings"), [("base[0], base", 1), ("base[:, 0], base[:, 1:]", 0)])
def test_overlapping_arrays_cause_a_warning(site: Site, arrays: str, warnings: int) -> None:
    job = site.run(f"""
        import numpy as np
        def make():
            base = np.zeros((3, 3))
            return {arrays}
        made = make()
        with standin.start() as job:
            job.once(lambda: standin.save([made, made, make()]))
    """)
    job.exits(0)
    assert job.err.count("function have NumPy arrays") == job.err.count("progress contains NumPy arrays") == warnings


def test_only_repeated_slow_saves_cause_a_long_pause(site: Site) -> None:
    job = site.run("""
        def work():
            clock, saved = [0], []
            time.monotonic = lambda: clock[0]
            class Slow:
                def __reduce__(self):
                    saved.append(clock[0])
                    clock[0] += 100
                    return int, ()
            for clock[0] in [0, 150, 200, 5000, 5300]:
                standin.save(Slow())
            return saved
        with standin.start() as job:
            print(job.once(work))
    """)
    assert job.exits(0) == "[0, 200, 5300]\n"


def test_the_views_inside_a_library_object_cause_no_warning(site: Site) -> None:
    job = site.run("""
        import scipy.sparse
        matrix = scipy.sparse.csr_matrix([[1, 2], [0, 3]])
        both = matrix, matrix.T
        with standin.start() as job:
            job.once(lambda: standin.save(both))
    """)
    job.exits(0)
    assert "share memory" not in job.err
