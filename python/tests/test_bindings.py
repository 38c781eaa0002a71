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


def test_a_resume_notices_an_edit_deep_in_a_configuration(site: Site) -> None:
    site.write(f"""{IMPORTS}
        def train(n, config):
            return n * config["model"]["optimizer"]["schedule"]["rate"]
        with standin.start() as job:
            for rate in [2, 5] if os.path.exists("edited") else [2, 3]:
                config = dict(model=dict(optimizer=dict(schedule=dict(rate=rate))))
                print(job.map(partial(train, config=config), [1]))
            job.fail("a bug")
    """)
    cluster = Cluster(site, 1)
    cluster.start()
    assert cluster.exits(70) == "[2]\n[3]\n"
    site.touch("edited")
    cluster.start()
    assert cluster.exits(78, "check_bindings=False") == "[2]\n"


def test_the_sizes_of_containers_decide_how_many_levels_are_compared(site: Site) -> None:
    job = site.run(f"""{IMPORTS}
        def digest(value, size, levels):
            for _ in range(levels):
                value = [value] + [0] * (size - 1)
            return bindings_check("stage", partial(print, value))["digest"]
        for size in [1, 8, 22, 64, 65]:
            print(sum(digest(1, size, levels) != digest(2, size, levels) for levels in range(1, 10)))
    """)
    assert job.exits(0).split() == ["6", "6", "4", "3", "0"]


def test_a_container_is_read_once_for_each_level_on_which_it_is_shared(site: Site) -> None:
    job = site.run(f"""{IMPORTS}
        class Node(list):
            reads = 0
            def __iter__(self):
                Node.reads += 1
                return super().__iter__()
        nodes = [Node() for _ in range(8)]
        for node in nodes:
            node.extend(nodes)
        bindings_check("stage", partial(print, nodes[0]))
        print(Node.reads)
    """)
    assert job.exits(0) == f"{1 + 5 * 8}\n"
