"""The script's functions and classes behave in tasks, progress and results as they do in a direct call."""

import pytest
from harness import Cluster, Site


def test_saving_and_restoring_leave_a_class_of_the_task_unchanged(site: Site) -> None:
    job = site.run("""
        def train():
            class Model:
                weight = 0
                def step(self):
                    self.weight += rate
            model = Model()
            for rate in (1, 10, 100):
                model.step()
                standin.save(model, force=True)
                if rate == 10:
                    standin.restore(None)
            return model.weight
        with standin.start() as job:
            print(job.once(train))
    """)
    assert job.exits(0) == "111\n"
    assert job.err.count("the progress contains `train.<locals>.Model`") == 1


MAKERS = """
        import collections, dataclasses, enum
        def factory():
            class Model:
                pass
            return Model
"""
CALLS = [
    "enum.Enum('Phase', 'warm main')",
    "dataclasses.make_dataclass('Phase', ['n'])",
    "collections.namedtuple('Phase', 'n')",
    "type('Phase', (int,), {})",
]


@pytest.mark.parametrize("call", CALLS)
def test_a_class_that_a_task_makes_with_a_call_causes_a_warning(site: Site, call: str) -> None:
    job = site.run(f"""{MAKERS}
        def train():
            Phase = {call}
            standin.save(Phase(1), force=True)
        with standin.start() as job:
            job.once(train)
    """)
    job.exits(0, "the progress contains `Phase`, which the running task has defined")


@pytest.mark.parametrize("module", ["__main__", "library"])
def test_top_level_and_restored_classes_cause_no_warning(site: Site, module: str) -> None:
    code = f"""{MAKERS}
        A, B, C, D = {", ".join(CALLS)}
        def train(given):
            saved = standin.restore(None)
            standin.save(saved or [A(1), B(1), C(1), D(1), factory()(), given], force=True)
            return bool(saved) or os._exit(1)
    """
    site.write(code, "library.py")
    job = site.run(f"""{code}
        from {module} import train
        with standin.start() as job:
            print(job.map(train, [[factory()(), factory()()]]))
    """)
    assert job.exits(0) == "[True]\n"
    assert "the progress contains" not in job.err


@pytest.mark.parametrize("scope", ["if True:{}", "def main():{}\nmain()"])
def test_functions_keep_their_identity_in_progress_and_results(site: Site, scope: str) -> None:
    script = """
        import functools
        size = 1
        def plain():
            return size
        @functools.cache
        def cached():
            pass
        class Model:
            def step(self):
                return super()
        functions = [plain, cached, Model.step, lambda: size, lambda: 2]
        def compare():
            if saved := standin.restore(None):
                return saved == functions
            standin.save(functions, force=True)
            os._exit(1)
        with standin.start() as job:
            print(job.once(compare), job.map(lambda it: it, functions) == functions, job.finish(log) is log)
    """
    assert site.run(scope.format(script)).exits(0) == "True True True\n"


@pytest.mark.parametrize("module", ["__main__", "library"])
def test_restored_code_has_its_saved_closure_and_the_globals_of_the_task(site: Site, module: str) -> None:
    code = """
        RATE = 0
        def counter(total=0):
            def add():
                nonlocal total
                total += RATE
                return total
            return add
        def model():
            class Model:
                def rate(self):
                    return RATE
            return Model()
        def train(given):
            global RATE
            RATE = 10
            if saved := standin.restore(None):
                return [function() for function in saved]
            RATE, made = 1, counter()
            made(), given()
            standin.save([made, model().rate, given], force=True)
            os._exit(1)
    """
    site.write(code, "library.py")
    job = site.run(f"""{code}
        from {module} import train
        def sequence(numbers):
            return lambda: next(numbers)
        with standin.start() as job:
            print(job.map(train, [sequence(iter(range(9)))]))
    """)
    assert job.exits(0) == "[[11, 10, 1]]\n"
    assert "the progress contains" not in job.err


def test_a_fix_applies_to_a_saved_function_and_a_renamed_one_stays_readable(site: Site) -> None:
    script = """
        def objective():
            return 6 // DIVISOR
        def helper_DIVISOR():
            return DIVISOR
        def search():
            saved = standin.restore([objective, helper_DIVISOR])
            standin.save(saved, force=True)
            return [function() for function in saved]
        with standin.start() as job:
            print(job.once(lambda: helper_DIVISOR, name="first")(), job.once(search, attempts=1))
    """
    cluster = Cluster(site, 1)
    for divisor, status, output in [("0", 70, ""), ("2", 0, "0 [3, 0]\n")]:
        site.write(script.replace("DIVISOR", divisor))
        cluster.start()
        assert cluster.exits(status) == output


@pytest.mark.parametrize("call", ["Model().size", "size([1, 'a'])", "Planet.EARTH.mass"])
def test_tasks_can_use_definitions_that_cloudpickle_does_not_support(site: Site, call: str) -> None:
    job = site.run(f"""
        import enum, functools
        class Model:
            @functools.cached_property
            def size(self):
                return Model.SIZE
            SIZE = 3
        @functools.singledispatch
        def size(items):
            return sum(map(size, items))
        size.register(int, lambda n: n)
        size.register(str, lambda _: size(2))
        class Planet(enum.Enum):
            EARTH = (3, 4)
            def __init__(self, mass, radius):
                self.mass = mass
        with standin.start() as job:
            print(job.once(lambda: {call}, attempts=1))
    """)
    assert job.exits(0) == "3\n"


@pytest.mark.parametrize("function", ["lambda: model[0]", "lambda it=model: it[0]", "lambda: read()"])
def test_a_function_stays_connected_to_the_local_state_that_is_returned_with_it(site: Site, function: str) -> None:
    job = site.run(f"""
        def main(job):
            model = [0]
            def read():
                return model[0]
            state = model, {function}
            def fit():
                model[0] = 6
                return state
            print(job.once(fit)[1]())
        with standin.start() as job:
            main(job)
    """)
    assert job.exits(0) == "6\n"
    assert "stored as a copy" in job.err


def test_a_warning_names_the_state_that_a_stored_function_leaves_behind(site: Site) -> None:
    job = site.run("""
        MODELS, TABLE, SHAPE = {"first": [0]}, [1], (2, 3)
        def gradient():
            return [MODELS[name] for name in ["first"]]
        def harmless():
            return TABLE, SHAPE
        def make(key):
            return lambda: (MODELS[key], TABLE)
        def main(job, total=0):
            def count():
                nonlocal total
                total += 1
            job.once(lambda: standin.save([MODELS["first"], SHAPE, gradient, harmless, count, make("first")]))
        with standin.start() as job:
            main(job)
    """)
    job.exits(0)
    assert "`gradient`, which uses `MODELS`" in job.err
    assert "count`, which uses `total`" in job.err
    assert "<lambda>`, which uses `MODELS`" in job.err
    assert "harmless" not in job.err and "TABLE" not in job.err


def test_a_function_that_a_task_returns_has_the_same_globals_as_its_helpers(site: Site) -> None:
    job = site.run("""
        WEIGHT = 0
        def helper():
            return WEIGHT
        def fit():
            global WEIGHT
            WEIGHT = 3
            return lambda: (WEIGHT, helper())
        with standin.start() as job:
            print(job.once(fit)())
    """)
    assert job.exits(0) == "(3, 3)\n"


def test_a_result_stays_readable_without_a_function_that_was_too_large_to_copy(site: Site) -> None:
    script = """
        DATA = list(range(50_000))
        loss = lambda: DATA[VERSION]
        with standin.start() as job:
            score, function = job.once(lambda: (7, loss), name="fit")
            try:
                print(score, function())
            except LookupError as error:
                print(score, error)
            job.once(lambda: 1 / VERSION, name="later", attempts=1)
    """
    cluster = Cluster(site, 1)
    for version, status, output in [("0", 70, "7 0"), ("1", 0, "7 the script no longer has")]:
        site.write(script.replace("VERSION", version))
        cluster.start()
        assert cluster.exits(status).startswith(output)


@pytest.mark.parametrize("function", ["scale", "calling()", "lambda: (rate, options)", "lambda: (step, options)"])
def test_progress_is_refused_if_neither_a_name_nor_a_copy_of_its_function_is_safe(site: Site, function: str) -> None:
    job = site.run(f"""
        OPTIONS = dict(n=6)
        def scale(options=OPTIONS):
            return options["n"]
        def calling(factor=2):
            return lambda: factor * scale()
        def main(job, options, rate, step=0):
            progress = options, {function}
            job.once(lambda: standin.save(progress))
        with standin.start() as job:
            main(job, OPTIONS, [0])
    """)
    job.exits(70)
    assert "that function's `options`" in job.err


def test_the_globals_of_a_copied_function_do_not_count_as_progress(site: Site) -> None:
    job = site.run("""
        OPTIONS = dict(n=6)
        def scale(options=OPTIONS):
            return options["n"]
        def train():
            standin.save([scale, lambda: OPTIONS["n"]], force=True)
            return [function() for function in standin.restore(None)]
        with standin.start() as job:
            print(job.once(train))
    """)
    assert job.exits(0) == "[6, 6]\n"


def test_a_result_is_refused_if_it_calls_a_helper_whose_variables_cannot_be_stored(site: Site) -> None:
    job = site.run("""
        import sqlite3
        DATABASE = None
        def query():
            global DATABASE
            DATABASE = DATABASE or sqlite3.connect(":memory:")
            return DATABASE.execute("select 2").fetchone()[0]
        def fit():
            weight = query()
            return lambda: weight + query()
        with standin.start() as job:
            print(job.once(fit)())
    """)
    job.exits(70)
    assert "cannot pickle 'sqlite3.Connection'" in job.err
    assert "`query` is stored as a copy" in job.err


def test_closures_share_their_variable_in_a_task_in_progress_and_in_a_result(site: Site) -> None:
    job = site.run("""
        def meter():
            total = 0
            def add(amount):
                nonlocal total
                total += amount
            return add, lambda: total
        def use(add, get):
            add(5)
            return get()
        def train(pair=meter()):
            standin.save(meter(), force=True)
            return use(*pair), use(*standin.restore(None)), meter()
        with standin.start() as job:
            captured, restored, returned = job.once(train)
            print(captured, restored, use(*returned))
    """)
    assert job.exits(0) == "5 5 5\n"


def test_a_task_has_the_aliases_of_an_enum_and_missing_subclasses_cause_a_warning(site: Site) -> None:
    job = site.run("""
        import enum
        Mode, Bits = enum.Enum("Mode", dict(x=1, y=1)), enum.Flag("Bits", dict(none=0, a=1, b=2, ab=3))
        class Rule: pass
        class Used(Rule): pass
        class Unused(Rule): pass
        def look():
            return Mode["y"], Bits.ab, Bits.ab.name, [*Mode.__members__, *Bits.__members__], list(Bits), Used
        with standin.start() as job:
            print(job.once(look, attempts=1) == look())
            job.once(lambda: Used in Rule.__subclasses__())
    """)
    assert job.exits(0, "lacks `Unused`") == "True\n"
    assert job.err.count("RuntimeWarning") == 1
