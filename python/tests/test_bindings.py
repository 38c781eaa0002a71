"""A stage compares bound arrays and namespaces, except for the parts that can differ in a correct program."""

import pytest
from harness import Cluster, Site

IMPORTS = """
        import numpy as np
        from argparse import Namespace
        from functools import partial
        from types import SimpleNamespace
        from standin_jobs._bindings import bindings_check
"""


@pytest.mark.parametrize(
    ("value", "function"),
    [
        ("np.array([rate], float)", "lambda n: int(n * value[0])"),
        ("Namespace(rate=rate, rank=os.getpid())", "lambda n: n * value.rate"),
        ("SimpleNamespace(rate=rate)", "partial(lambda options, n: n * options.rate, value)"),
    ],
)
def test_a_resume_reuses_only_the_results_of_equal_values(site: Site, value: str, function: str) -> None:
    site.write(f"""{IMPORTS}
        with standin.start() as job:
            for rate in [2, 5] if os.path.exists("edited") else [2, 3]:
                value = {value}
                print(job.map({function}, [1]))
            job.fail("a bug")
    """)
    cluster = Cluster(site, 1)
    cluster.start()
    assert cluster.exits(70) == "[2]\n[3]\n"
    site.touch("edited")
    cluster.start()
    assert cluster.exits(78, "check_bindings=False") == "[2]\n"


def test_parameters_are_compared_but_not_printed(site: Site) -> None:
    job = site.run(f"""{IMPORTS}
        def checks(n):
            args = Namespace(key=f"secret{{n}}", model=Namespace(depth=n))
            options = SimpleNamespace(key=args.key, size=0)
            values = [
                np.array(n), np.array([n == 1]), np.array([args.key]), np.arange(10**6) * n, np.zeros((0, n)),
                np.array([1000, n * 1e-8, np.nan, -np.inf]), np.linspace(0, n, 11), np.full((500, 500), n / 10),
                np.zeros(n, "f4"), [np.array(n / 10)], options,
            ]
            functions = [partial(print, value) for value in values] + [
                lambda: args.key.upper(), lambda: [args.model.depth for _ in "a"], lambda x, a=args: x + a.key,
                lambda: print(options.size, options), lambda: (lambda args=args: args.key)(),
            ]
            return [bindings_check("stage", function) for function in functions]
        print([index for index, (a, b) in enumerate(zip(checks(1), checks(2))) if a["digest"] == b["digest"]])
        print(checks(1) == checks(1), "secret" in str(checks(1)))
    """)
    assert job.exits(0) == "[]\nTrue False\n"


def test_rounding_errors_and_the_options_of_one_machine_are_not_compared(site: Site) -> None:
    job = site.run(f"""{IMPORTS}
        np.seterr(all="raise")
        def digests(n):
            args, options, cycle = Namespace(rate=1, rank=n), SimpleNamespace(rate=1, rank=n), SimpleNamespace()
            cycle.parent = cycle
            values = [
                np.array([0.3, 0, 1000, 1e300]) * (1 + n * 1e-15) + n * 1e-17, np.array([np.copysign(np.nan, n)]),
                np.array([n * 5e-324]), np.sqrt([2, 3]) + n * 1e-5, np.ones(2, "f4") + n * 1e-7,
                np.arange(6).reshape(2, 3).copy("C" if n == 1 else "F"), np.ma.array([n], mask=True),
                np.array([object()]), np.array([n], "M8[us]"), args, cycle, np.array([1e-12 + n * 1e-27]),
            ]
            functions = [partial(print, value) for value in values] + [
                lambda x: print(args, args.rate, x.rank, args.missing), lambda: [options.rate for _ in "a"],
                lambda x: (options if x else args).rate + 1, lambda x: (args.rate, [args.rank for args in x]),
                lambda x: max(x, key=lambda args: args.rank) * args.rate,
            ]
            return [bindings_check("stage", function)["digest"] for function in functions]
        print([index for index, (a, b) in enumerate(zip(digests(1), digests(-1))) if a != b])
    """)
    assert job.exits(0) == "[]\n"


def test_a_fix_may_pass_a_namespace_of_which_nothing_is_compared(site: Site) -> None:
    job = site.run(f"""{IMPORTS}
        rate, args = 2, Namespace(log=object())
        print(bindings_check("stage", lambda: rate) == bindings_check("stage", lambda: (rate, args, args.log)))
    """)
    assert job.exits(0) == "True\n"


def test_the_work_is_limited_for_cycles_and_long_strings(site: Site) -> None:
    job = site.run(f"""{IMPORTS}
        import tracemalloc
        options = SimpleNamespace(texts=np.zeros(10_000, "U2000"))
        options.score = partial(lambda weight, x: print(options, weight, x), 2)
        tracemalloc.start()
        bindings_check("stage", lambda x: options.score(options.texts[x]))
        print(tracemalloc.get_traced_memory()[1] < options.texts.nbytes / 4)
    """)
    assert job.exits(0) == "True\n"


CONFIGURATIONS = f"""{IMPORTS}
        import dataclasses, functools, random, typing
        @dataclasses.dataclass
        class Config:
            value: object
            host: object = dataclasses.field(default=None, compare=False)
            def run(self, n):
                return n * self.value
            __call__ = run
        class Row(typing.NamedTuple):
            value: object
            def run(self, n):
                return n * self.value
        def nested(value, depth):
            return functools.reduce(lambda inner, _: dict(part=inner), range(depth), value)
        def forms(value):
            return [partial(print, value), partial(print, config=value), lambda: value, lambda it=value: it]
        def digests(functions):
            return [bindings_check("stage", function)["digest"] for function in functions]
"""


@pytest.mark.parametrize("function", ["partial(train, config=nested(rate, 3))", "Config(rate).run"])
def test_a_resume_notices_an_edited_configuration(site: Site, function: str) -> None:
    site.write(f"""{CONFIGURATIONS}
        def train(n, config):
            return n * config["part"]["part"]["part"]
        with standin.start() as job:
            for rate in [2, 5] if os.path.exists("edited") else [2, 3]:
                print(job.map({function}, [1]))
            job.fail("a bug")
    """)
    cluster = Cluster(site, 1)
    cluster.start()
    assert cluster.exits(70) == "[2]\n[3]\n"
    site.touch("edited")
    cluster.start()
    assert cluster.exits(78, "check_bindings=False") == "[2]\n"


def test_nested_and_large_configurations_are_compared(site: Site) -> None:
    job = site.run(f"""{CONFIGURATIONS}
        def functions(n):
            wide = dict.fromkeys(map(str, range(100)), 0)
            cycle = [n]
            cycle.append(cycle)
            values = [
                nested(n, 3), nested(n / 7, 30), Config(Config(Config(n))), [n] * 65, [n / 10] * 65, cycle,
                wide | dict(rate=n / 7), wide | dict(rate=n / 7, weights=[random.random() for _ in range(99)]),
                [*range(9000), n], set(range(n, 99)), nested(Config(n).run, 3), nested(SimpleNamespace(rate=n), 3),
                dict(a=[0] * 10**6, b=[0] * 9995, c=[(0, 0)] * 6000, d=nested(n, 9)),
            ]
            return [it for value in values for it in forms(value)] + [
                Config(n), Config(n).run, Row(n).run, partial(Config(n).run, 1), partial(print, lambda x: x * n),
            ]
        first, second = digests(functions(1)), digests(functions(2))
        print([index for index, (a, b) in enumerate(zip(first, second)) if a == b], first == digests(functions(1)))
    """)
    assert job.exits(0) == "[] True\n"


def test_processes_agree_on_data_in_any_order_and_beyond_the_limits(site: Site) -> None:
    script = f"""{CONFIGURATIONS}
        n = int(os.environ["PYTHONHASHSEED"])
        def shuffled(values):
            return random.sample(values, len(values))
        words = set(map(str, range(200)))
        graph = dict((word, dict()) for word in shuffled([*"abcdefghijkl"]))
        for node in graph.values():
            node.update(graph)
        class Plain:
            def run(self):
                pass
        plain, args = Plain(), Namespace(rate=1, rank=n)
        plain.rank = n
        values = [
            words, list(words), shuffled([0, 0.0, False] * 30), graph, [object()] * (99 + n),
            dict((word, [word] * 60) for word in words), dict((word, [word] * int(word)) for word in words),
            [random.random() for _ in range(99 + n)], [(word, dict(seconds=random.random())) for word in words],
            [step / 10 + (n - 1.5) * 1e-14 for step in range(99)], [np.array([n])] * 99,
            [[0] * 60] * 200 if n == 1 else [[0] * 60 for _ in range(200)], [n] * 10_001, nested(n, 5000),
            dict.fromkeys(words, "") | dict(os.environ), nested(Config(1, host=n), 5), nested(args, 5), plain.run,
            (lambda: args.rate) if n == 1 else (lambda: (plain, args.rate)),
        ]
        functions = [it for value in values for it in forms(value)] + [plain.run, Config(1, n), Config(1, n).run]
        print(*digests(functions), sep="\\n")
    """
    first, second = (site.run(script, PYTHONHASHSEED=seed).exits(0).splitlines() for seed in "12")
    assert first == second


def test_the_work_is_limited_for_shared_containers(site: Site) -> None:
    job = site.run(f"""{CONFIGURATIONS}
        class Counted(list):
            visits = 0
            def __iter__(self):
                Counted.visits += len(self)
                return super().__iter__()
        digests([partial(print, functools.reduce(lambda inner, _: Counted([inner] * 3), range(30), 0))])
        print(Counted.visits <= 10_000)
    """)
    assert job.exits(0) == "True\n"


def test_the_outer_levels_of_small_containers_need_no_budget(site: Site) -> None:
    job = site.run(f"""{CONFIGURATIONS}
        def functions(n):
            args = Namespace(grid=[[[n] * 22] * 22] * 22)
            return [
                partial(print, args.grid), lambda: args.grid, lambda it=args: it.grid,
                partial(print, data=[[0] * 60] * 60, more=[[0] * 60] * 60, rates=[[n] * 60] * 60),
                partial(print, 1.7e9 + n / 7), partial(print, [[n / 7] * 20] * 20),
            ]
        print([a != b for a, b in zip(digests(functions(1)), digests(functions(2)))])
    """)
    assert job.exits(0) == f"{[True] * 6}\n"


@pytest.mark.parametrize(
    "function",
    [
        "Config([rate, 1.8e9 + run / 7]).run",
        "partial(print, rate, log=(lambda started: lambda: time.time() - started)(1.8e9 + run / 7))",
        "Trainer(rate, run).run",
        "Trainer(rate, run)",
        "partial(print, dict.fromkeys(range(99), [rate, 0][::run]))",
        "partial(print, nested(dict(rate=rate / 7, weights=[[1 / 7 + run * 1e-15] * 20] * 20), 3))",
    ],
)
def test_the_state_of_a_run_is_not_compared_with_its_parameters(site: Site, function: str) -> None:
    job = site.run(f"""{CONFIGURATIONS}
        @dataclasses.dataclass
        class Trainer(Config):
            run_id: str = dataclasses.field(init=False)
            def __post_init__(self):
                self.run_id = str(self.host)
        first, resumed, edited = digests({function} for rate, run in [(1, 1), (1, -1), (2, 1)])
        print(first == resumed, first == edited)
    """)
    assert job.exits(0) == "True False\n"


def test_a_vocabulary_is_compared_without_a_key_for_each_word(site: Site) -> None:
    job = site.run(f"""{CONFIGURATIONS}
        from unittest import mock
        from standin_jobs._keys import KeyMaker
        words = list(map(str, range(9000)))
        pairs = list(zip(words, range(9000)))
        values = [dict(pairs), dict(pairs[::-1]), dict(zip(words[::-1], range(9000)))]
        with mock.patch.object(KeyMaker, "key", autospec=True, side_effect=KeyMaker.key) as key:
            first, reordered, edited = digests(partial(print, value) for value in values)
        print(first == reordered, first == edited, key.call_count < 100)
    """)
    assert job.exits(0) == "True False True\n"
