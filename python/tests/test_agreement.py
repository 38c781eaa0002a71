"""All processes of a job get equal results, or an error."""

import json
import re

import pytest
from harness import TIMEOUT, Cluster, Site, loopback_hosts, wait_until


def resume_after_edit(site: Site) -> Cluster:
    """Lets the job fail, creates the file `edited`, and starts the job again."""
    cluster = Cluster(site, 1)
    cluster.start()
    cluster.exits(70)
    site.touch("edited")
    cluster.start()
    return cluster


def test_results_from_other_machines_have_the_classes_of_the_script(site: Site) -> None:
    site.write("""
        import dataclasses, enum, pickle
        class Color(enum.Enum):
            RED = 1
        @dataclasses.dataclass
        class Point:
            n: int
            color: Color
        def main():
            @dataclasses.dataclass
            class Local:
                point: Point
            def make(n):
                log("machines", os.environ["MACHINE"])
                while len(set(open("machines"))) < 3:
                    time.sleep(0.01)
                standin.save(Local(pickle.loads(pickle.dumps(Point(n, Color.RED)))), force=True)
                return standin.restore(None)
            with standin.start() as job:
                made = job.map(make, range(12), concurrency=1)
                print(made == [Local(Point(n, Color.RED)) for n in range(12)])
                print(job.map(lambda local: local.point, made) == [local.point for local in made])
                print(job.finish(made[3]) == Local(Point(3, Color.RED)))
        main()
    """)
    cluster = Cluster(site, 3)
    cluster.start()
    assert cluster.exits(0) == "True\nTrue\nTrue\n"


def test_results_have_the_right_one_of_several_classes_with_one_name(site: Site) -> None:
    site.write("""
        import collections, dataclasses
        RATE = 1
        def model(size):
            @dataclasses.dataclass(frozen=True)
            class Model:
                calls = 0
                def predict(self):
                    return size * RATE
            return Model
        def use(value):
            log("machines", os.environ["MACHINE"])
            while len(set(open("machines"))) < 2:
                time.sleep(0.01)
            type(value).calls = 100
            return value
        Made = dataclasses.make_dataclass("Made", ["x"])
        Row = collections.namedtuple("Row", "low high")
        with standin.start() as job:
            old = job.map(use, [Row(1, 9)] * 2, concurrency=1)[0]
            Row = collections.namedtuple("Row", "high low")
            inputs = [model(1)(), model(2)(), Made(1), old, Row(9, 1), {model(3)(), model(4)()}]
            results = job.map(use, inputs[:-1] * 4, concurrency=1) + job.map(frozenset, inputs[-1:])
            RATE = 10
            print(results == inputs[:-1] * 4 + inputs[-1:], [row.low for row in results[3:5]])
            print(results[1].predict(), results[1].calls, hasattr(Made, "calls"))
    """)
    cluster = Cluster(site, 2)
    cluster.start()
    assert cluster.exits(0) == "True [1, 1]\n20 0 False\n"


def test_a_fix_of_a_local_class_keeps_the_results_and_their_classes(site: Site) -> None:
    script = """
        import dataclasses
        def model(label, depth):
            class Model:
                DEPTH = depth
                def name(self):
                    return label
            return Model
        def main():
            @dataclasses.dataclass
            class Settings:
                LIMIT = FIX
                n: int
            models = [model("linear", 20), model("tree", FIX)]
            def fit(settings):
                log("runs", settings.n)
                return models[settings.n]()
            with standin.start() as job:
                fitted = job.map(fit, [Settings(0), Settings(1)])
                print([each.name() for each in fitted], type(fitted[0]) is models[0]) if FIX > 20 else job.fail("a bug")
        main()
    """
    cluster = Cluster(site, 1)
    for depth, status, output in [("10", 70, ""), ("30", 0, "['linear', 'tree'] True\n")]:
        site.write(script.replace("FIX", depth))
        cluster.start()
        assert cluster.exits(status) == output
    assert sorted(site.lines("runs")) == ["0", "1"]


def test_keys_tell_classes_of_one_name_apart_and_do_not_depend_on_the_order_of_a_cyclic_set(site: Site) -> None:
    job = site.run("""
        from standin_jobs._keys import KeyMaker
        def model(size, rate):
            class Model:
                SIZE = size
                def step(self):
                    return rate
            return Model
        models = [model(1, 1), model(1, 2), model(2, 1)]
        print(len(set(map(KeyMaker(set(map(id, models))).key, models))))
        class Node:
            pass
        def ring():
            nodes = [Node() for _ in range(6)]
            for at, node in enumerate(nodes):
                node.name, node.neighbours = str(at) * 200, {nodes[at - 1], nodes[at - 5]}
            return nodes
        print(len({tuple(map(KeyMaker().key, nodes)) for nodes in [ring() for _ in range(30)]}))
    """)
    assert job.exits(0) == "3\n1\n"


def test_two_scripts_do_not_share_a_development_cluster(site: Site) -> None:
    for name in "ab":
        code = f"""
            with standin.start() as job:
                log("started", "{name}")
                wait_for("go")
                print(job.map(lambda n: "{name}" * n, [1, 2]))
        """
        site.write(code, f"{name}.py")
    jobs = [site.python(f"{name}.py", STANDIN_PEERS="2") for name in "abab"]
    wait_until("all have started", lambda: len(site.lines("started")) == 4)
    site.touch("go")
    assert [job.exits(0) for job in jobs] == ["['a', 'aa']\n", "['b', 'bb']\n"] * 2


def test_other_arguments_do_not_get_the_stored_results(site: Site) -> None:
    site.write("with standin.start() as job:\n    print(job.once(lambda: sys.argv[1]))")
    cluster = Cluster(site, 1)
    for argument, status in [("first", 0), ("second", 78)]:
        cluster.start(arguments=[argument])
        assert cluster.exits(status) == ("" if status else "first\n")


def test_inputs_in_the_order_of_a_set_are_refused_with_advice_for_python(site: Site) -> None:
    site.write("""
        words = {f"word {n}" for n in range(20)}
        with standin.start() as job:
            log("agreed", job.map(len, [words, frozenset(words)]))
            try:
                job.map(str.upper, list(words))
            except standin.JobError as error:
                log("errors", error)
            wait_for("errors")
    """)
    jobs = [site.python(STANDIN_PEERS="2", PYTHONHASHSEED=seed) for seed in "12"]
    # The process with the other order must not finish the job.
    assert sorted(job.child.wait(TIMEOUT) for job in jobs) == [0, 1]
    assert not any("BTreeSet" in job.err for job in jobs)
    assert site.lines("agreed") == ["[20, 20]"] * 2
    (error,) = site.lines("errors")
    assert "sort a set" in error and "`job.revise`" in error and "::" not in error


def test_an_inserted_lambda_does_not_get_the_stored_result_of_another(site: Site) -> None:
    site.write("""
        with standin.start() as job:
            if os.path.exists("edited"):
                print(job.once(lambda: os.listdir("/")))
            job.once(lambda: time.time())
            job.fail("a bug")
    """)
    cluster = resume_after_edit(site)
    assert cluster.exits(1, "different inputs") == ""


def test_keys_stay_as_stored_jobs_have_them_and_tell_values_apart(site: Site) -> None:
    job = site.run("""
        import cmath, collections, math, dataclasses, functools, pathlib, random, re
        import numpy as np
        from standin_jobs._keys import KeyMaker
        Point = dataclasses.make_dataclass("Point", ["x"], namespace={"__module__": "__main__"})
        cycle = [1]
        cycle.append(cycle)
        for value in [(1, 1.0, None, "é"), {"b": [2], "a": {3, 1}}, "x" * 200, cycle, re.compile("a"), Point(1)]:
            print(KeyMaker().key(value))
        def adder(n):
            return lambda x: x + n
        class Tagged(set):
            def __init__(self, tag):
                self.tag = tag
        def values():
            random.random(), np.random.normal()
            return [
                1, 1.0, True, "1", b"1", [1], (1,), {1}, {1: 1}, 10**5000, 10**5000 + 1, Point(1), Point(2), abs, len,
                np.zeros(99), np.ones(99), np.zeros((9, 11)), np.zeros(99, int), np.arange(9)[::2], np.arange(9)[::3],
                np.float64(1), np.int64(1), adder(1), adder(2), functools.partial(pow, 1), functools.partial(pow, 2),
                pathlib.Path("a"), pathlib.Path("b"), collections.Counter("a"), collections.Counter("b"), range(3),
                math.sqrt, cmath.sqrt, np.cross, np.linalg.cross, np.sin, np.cos, lambda x: x + 1, lambda x: x * 1,
                {1: 0, 2: 0}, {2: 0, 1: 0}, {1: 0}.keys(), np.array(1), np.array(["a", 1], object), np.zeros(0),
                np.zeros(2, "i1,f8"), np.ones(2, "i1,f8"), np.array(["2020"], "M8[D]"),
                functools.cache(adder(3)), functools.cache(adder(4)),
                collections.namedtuple("P", "a b")(1, 2), collections.namedtuple("P", "b a")(1, 2),
                Tagged("a"), Tagged("b"), random.random, np.random.normal,
            ]
        first, second = ([maker.key(value) for value in values()] for maker in (KeyMaker(), KeyMaker()))
        print(first == second, len(set(first)) == len(first))
        square = np.arange(9.0).reshape(3, 3)
        print(KeyMaker().key([square.T, square[:, 0]]) == KeyMaker().key([square.T.copy(), square[:, 0].copy()]))
    """)
    assert job.exits(0).splitlines() == [
        "(1, 1.0, None, '\\xe9')",
        "{'b': [2], 'a': set(1, 3)}",
        "str#aa20c23e3201834050679e1d88941b9a",
        "[1, ...]",
        "re._compile(('a', 32))",
        "copyreg.__newobj__((__main__.Point), {'x': 1}, None, None)",
        "True True",
        "True",
    ]


def test_a_client_cannot_send_anything_that_is_unpickled(site: Site) -> None:
    site.write("""
        def work(n):
            standin.save(os.urandom(1 << 20), force=True)
            log("started")
            wait_for("go")
            return os.urandom(1 << 20)
        with standin.start() as job:
            print(len(job.once(lambda: os.urandom(1 << 20))), len(job.map(work, [0])[0]))
    """)
    cluster = Cluster(site, 1)
    cluster.start()
    wait_until("the task runs", lambda: site.lines("started"))
    actors = re.findall(r"^([\w.-]+/\S+)", cluster.command("actors").exits(0), re.MULTILINE)
    assert any(actor.startswith("standin.scheduler/") for actor in actors)
    # Unpickling it would create a directory.
    payload = json.dumps(list(b"cos\nmkdir\n(Vunpickled\ntR."))
    for actor in {actor.split("/")[0]: actor for actor in actors}.values():
        cluster.command("ask", actor, "report", payload).exits(1, "not allowed: only members of the cluster")
    site.touch("go")
    assert cluster.exits(0) == "1048576 1048576\n"
    assert not (site.root / "unpickled").exists()


@pytest.mark.parametrize("function", ["functools.partial(pow, rate)", "lambda n, *, c={1: [rate]}: c[1][0]**n"])
def test_a_stage_does_not_get_the_stored_results_of_another_parameter(site: Site, function: str) -> None:
    site.write(f"""
        import functools
        with standin.start() as job:
            for rate in [2, 5] if os.path.exists("edited") else [2, 3, 5]:
                print(job.map({function}, [1, 2], check_bindings=not os.path.exists("harmless")))
            job.fail("a bug")
    """)
    cluster = resume_after_edit(site)
    assert cluster.exits(78, "lambda or `partial`", "check_bindings=False") == "[2, 4]\n"
    site.touch("harmless")
    cluster.start()
    assert cluster.exits(70) == "[2, 4]\n[3, 9]\n"


@pytest.mark.parametrize("call", ["map(lambda _: depth, [1], name='é' * 64)", "once(lambda: depth)"])
def test_none_is_a_parameter_too(site: Site, call: str) -> None:
    site.write(f"""
        depth = None if os.path.exists("edited") else 3
        with standin.start() as job:
            job.{call}
            job.fail("a bug")
    """)
    resume_after_edit(site).exits(78, "check_bindings=False")


def test_a_fix_that_adds_bindings_keeps_the_results_of_later_stages(site: Site) -> None:
    site.write("""
        from functools import partial
        with standin.start() as job:
            job.map(partial(log, "runs") if os.path.exists("edited") else log, ["other"])
            job.map(partial(log, "runs", "same"), ["name"])
            job.revise(1)
            job.map(partial(log, "runs"), ["revised"])
            job.fail("a bug")
    """)
    resume_after_edit(site).exits(70, "a bug")
    assert site.lines("runs") == ["same name", "revised"]


def test_bindings_cover_all_kinds_of_numbers_and_small_containers(site: Site) -> None:
    job = site.run("""
        import decimal, fractions
        from functools import partial
        from standin_jobs._bindings import bindings_check
        def digests(n):
            values = [{"a", n}, frozenset([n]), range(n), decimal.Decimal(n), fractions.Fraction(n), n * 1j]
            values += [partial(max, n), partial(max, default=n)]
            return [bindings_check("stage", partial(print, option=value))["digest"] for value in values]
        print(digests(1) == digests(1), set(digests(1)) & set(digests(2)))
    """)
    assert job.exits(0) == "True set()\n"


def test_bindings_cover_other_parameters_but_neither_the_clock_nor_helpers(site: Site) -> None:
    job = site.run("""
        import dataclasses, enum
        import numpy as np
        from datetime import date, datetime, timedelta
        from functools import partial
        from standin_jobs._bindings import bindings_check
        Mode, Bits = enum.Enum("Mode", "a b"), enum.Flag("Bits", "a b")
        Options = dataclasses.make_dataclass("Options", ["n", ("host", int, dataclasses.field(compare=False))])
        def digests(*values):
            functions = [it for value in values for it in (partial(print, option=value), (lambda v: lambda: v)(value))]
            return [bindings_check("stage", function)["digest"] for function in functions]
        def parameters(n):
            times = date(2026, 1, n), datetime(2026, 1, n), timedelta(n), np.datetime64(n, "D")
            pairs = (log, wait_for), (min, max), (np.sin, np.cos), (np.mean, np.std), (Mode, Bits)
            return digests(*times, Mode(n), Bits(n), bytes(n), Options(n, 0), *(pair[n - 1] for pair in pairs))
        def others(n):
            now = datetime(2026, 1, n, microsecond=n)
            return digests(now, now - datetime.min, np.datetime64(now), Options(0, n), object())
        print(parameters(1) == parameters(1), set(parameters(1)) & set(parameters(2)), others(1) == others(2))
        print(bindings_check("stage", lambda: log(Mode))["digest"])
    """)
    assert job.exits(0) == "True set() True\nNone\n"


TWO_BLOCKS = """
    import contextlib
    for function in [lambda n: n**2, lambda n: n**3]:
        with contextlib.suppress(KeyError), standin.start() as job:
            print(job.map(function, [2]))
            {}
"""


@pytest.mark.parametrize("ending", ["pass", "raise KeyError"])
def test_a_second_start_does_not_get_the_results_of_the_first(site: Site, ending: str) -> None:
    site.write(TWO_BLOCKS.format(ending))
    cluster = Cluster(site, 1)
    cluster.start()
    assert cluster.exits(78, "already started the job") == "[4]\n"
    assert site.python().exits(0) == "[4]\n[8]\n"


def test_a_second_start_needs_another_data_directory_than_that_of_the_settings_file(site: Site) -> None:
    (site.root / "token").write_text(site.spawn([site.command, "token", "new"]).exits(0))
    settings = f'token-file = "token"\ndata-dir = "first"\nlisten = "{loopback_hosts(1)[0]}:17400"\n'
    (site.root / "standin.toml").write_text(settings, encoding="utf-16")
    script = TWO_BLOCKS.format("os.environ['STANDIN_DATA_DIR'] = 'second'")
    job = site.run(script + "    del os.environ['STANDIN_DATA_DIR']; standin.start()")
    assert job.exits(78, "already started the job") == "[4]\n[8]\n"


def test_a_second_start_needs_another_savepoint_location(site: Site) -> None:
    site.write(TWO_BLOCKS.format("os.environ['STANDIN_DATA_DIR'] = 'second'"))
    (site.root / "saved").mkdir()
    cluster = Cluster(site, 1, STANDIN_SAVEPOINTS=str(site.root / "saved"))
    cluster.start()
    assert cluster.exits(78, "already started the job") == "[4]\n"


def test_the_token_selects_the_job_wherever_it_is_stored(site: Site) -> None:
    for name in ("token", "next"):
        (site.root / name).write_text(site.spawn([site.command, "token", "new"]).exits(0))
    script = TWO_BLOCKS.format("subprocess.run(['cp', 'next', 'token'])")
    script += "    os.environ['STANDIN_TOKEN_FILE'] = 'next'; standin.start()"
    job = site.run(script, STANDIN_TOKEN_FILE="token", STANDIN_LISTEN=f"{loopback_hosts(1)[0]}:17400")
    assert job.exits(78, "already started the job") == "[4]\n[8]\n"


def test_bindings_compare_milliseconds_and_do_not_print_bytes_or_hidden_fields(site: Site) -> None:
    job = site.run("""
        import dataclasses, datetime, functools
        from standin_jobs._bindings import bindings_check
        Login = dataclasses.make_dataclass("Login", [("key", str, dataclasses.field(repr=False))])
        values = [it for n in (1, 2) for it in (Login(f"secret{n}"), b"secret%d" % n, datetime.timedelta(0, n / 10))]
        checks = [bindings_check("stage", functools.partial(print, value)) for value in values]
        print(len({check["digest"] for check in checks}), "secret" in str(checks))
    """)
    assert job.exits(0) == "6 False\n"
