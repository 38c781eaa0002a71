"""scikit-learn through the joblib backend."""

from harness import TIMEOUT, Cluster, Site, wait_until

SEARCH = """
    import joblib, numpy as np
    from sklearn.datasets import make_classification
    from sklearn.linear_model import LogisticRegression
    from sklearn.model_selection import GridSearchCV, RandomizedSearchCV
    from standin_jobs.joblib import Backend
    X, y = make_classification(400, random_state=0)
    grid = {"C": np.logspace(-4, 1, 12)}
"""


def test_a_grid_search_survives_a_lost_machine_with_the_scores_of_a_local_one(site: Site) -> None:
    site.write(
        SEARCH
        + """
    def score(model, X, y):
        log("fits", os.environ["MACHINE"])
        if len(open("fits").readlines()) > 20:
            wait_for("go")
        return model.score(X, y)
    with standin.start() as job, joblib.parallel_config(backend=Backend(job, concurrency=1)):
        search = GridSearchCV(LogisticRegression(), grid, n_jobs=-1, scoring=score).fit(X, y)
    local = GridSearchCV(LogisticRegression(), grid).fit(X, y)
    columns = [f"split{n}_test_score" for n in range(5)]
    print(all((search.cv_results_[column] == local.cv_results_[column]).all() for column in columns))
    """
    )
    cluster = Cluster(site, 3)
    cluster.start()
    wait_until("a third is done", lambda: len(site.lines("fits")) > 20)
    victim = int(site.lines("fits")[20])
    cluster.destroy(victim)
    cluster.start(victim)
    site.touch("go")
    assert cluster.exits(0) == "True\n"
    assert 60 < len(site.lines("fits")) < 80


def test_a_random_search_needs_a_seed_that_all_processes_share(site: Site) -> None:
    site.write(
        SEARCH
        + """
    def search(seed):
        return RandomizedSearchCV(LogisticRegression(), grid, n_iter=3, cv=2, n_jobs=-1, random_state=seed).fit(X, y)
    with standin.start() as job, joblib.parallel_config(backend=Backend(job, concurrency=1)):
        print(search(job.once(lambda: os.urandom(1)[0])).best_params_)
        try:
            search(int(os.environ["MACHINE"]))
        except standin.JobError as error:
            log("errors", error)
        wait_for("errors")
    """
    )
    cluster = Cluster(site, 2)
    cluster.start()
    # The process with the other seed must not finish the job.
    assert sorted(machine.child.wait(TIMEOUT) for machine in cluster.machines.values()) == [0, 1]
    (output,) = {machine.out for machine in cluster.machines.values()}
    assert "'C'" in output
    (error,) = site.lines("errors")
    assert "different inputs" in error


def test_calls_get_the_state_of_a_global_generator_that_is_their_argument(site: Site) -> None:
    job = site.run("""
        import joblib, numpy as np
        from standin_jobs.joblib import Backend
        np.random.seed(0)
        with standin.start() as job, joblib.parallel_config(backend=Backend(job)):
            print(joblib.Parallel(2)([joblib.delayed(lambda it: it.rand())(np.random.mtrand._rand)]), np.random.rand())
    """)
    assert job.exits(0) == "[0.5488135039273248] 0.5488135039273248\n"


def test_calls_keep_their_order_and_get_their_own_copy_of_a_shared_argument(site: Site) -> None:
    job = site.run("""
        from joblib import Parallel, delayed, parallel_config
        from standin_jobs.joblib import Backend
        def add(items, n):
            items.append(n)
            return sum(Parallel(-1)(delayed(abs)(item) for item in items)), os.getpid()
        shared = [1000]
        with standin.start() as job, parallel_config(backend=Backend(job)):
            with Parallel(-1) as parallel:
                for count in (300, 0, 1):
                    results = parallel(delayed(add)(shared, n=n) for n in range(count))
                    print([total for total, _ in results] == list(range(1000, 1000 + count)), shared)
                    assert os.getpid() not in [pid for _, pid in results]
            print(Parallel(2, batch_size=3)(delayed(abs)(-n) for n in range(8)))
            print(Parallel(2)(delayed(sum)(Parallel(2)(delayed(abs)(n) for _ in "ab")) for n in range(6)))
    """)
    assert job.exits(0) == "True [1000]\n" * 3 + "[0, 1, 2, 3, 4, 5, 6, 7]\n[0, 2, 4, 6, 8, 10]\n"


def test_timings_and_unused_generators_in_estimators_do_not_count_as_inputs(site: Site) -> None:
    site.write(
        SEARCH
        + """
    from sklearn.ensemble import StackingClassifier
    from sklearn.inspection import permutation_importance
    with standin.start() as job, joblib.parallel_config(backend=Backend(job, concurrency=1)):
        StackingClassifier([("a", LogisticRegression())], cv=2, n_jobs=-1).fit(X, y)
        search = GridSearchCV(LogisticRegression(), {"C": [1, 2]}, cv=2).fit(X, y)
        print(len(permutation_importance(search, X, y, n_jobs=-1, random_state=0).importances) == X.shape[1])
    """
    )
    cluster = Cluster(site, 2)
    cluster.start()
    assert cluster.exits(0) == "True\n"


def test_a_nested_random_search_does_not_compare_the_unused_generators_of_its_distributions(site: Site) -> None:
    job = site.run("""
        import numpy as np
        from scipy.stats import loguniform
        from sklearn import clone, model_selection, svm
        from standin_jobs._keys import KeyMaker
        def key(space):
            np.random.seed()
            return KeyMaker().key(clone(model_selection.RandomizedSearchCV(svm.SVC(), space, random_state=0)))
        narrow, wide = ({"C": loguniform(1, high), "degree": [2]} for high in (2, 3))
        print(key(narrow) == key(narrow) != key(wide), key([narrow]) == key([narrow]))
        # A task that gets a distribution itself can draw from its generator.
        first, second = loguniform(1, 2), loguniform(1, 2)
        first.random_state, second.random_state = 1, 2
        print(KeyMaker().key(first) != KeyMaker().key(second))
    """)
    assert job.exits(0) == "True True\nTrue\n"


def test_a_write_to_a_mapped_file_fails_instead_of_being_lost(site: Site) -> None:
    job = site.run("""
        import joblib, numpy as np
        from standin_jobs.joblib import Backend
        def write(array):
            try:
                array[0] = 1
            except ValueError:
                pass
            return int(array[0])
        mapped = np.memmap("file", int, "w+", shape=4)
        mapped[:] = 7
        arrays = [mapped, mapped[::2], np.asarray(mapped), mapped.copy(), np.memmap("file", int, "c")]
        with standin.start() as job, joblib.parallel_config(backend=Backend(job)):
            print(joblib.Parallel(2)(map(joblib.delayed(write), arrays)))
    """)
    assert job.exits(0) == "[7, 7, 7, 1, 1]\n"


def test_a_fix_can_change_a_default_of_the_called_function(site: Site) -> None:
    cluster = Cluster(site, 1)
    for default, status, output in [(0, 70, ""), (2, 0, "[6, 3]\n")]:
        site.write(f"""
            import joblib
            from standin_jobs.joblib import Backend
            def divide(n, least={default}):
                return 6 // (n or least)
            with standin.start() as job, joblib.parallel_config(backend=Backend(job, attempts=1)):
                print(joblib.Parallel(2)(map(joblib.delayed(divide), [1, 0])))
        """)
        cluster.start()
        assert cluster.exits(status) == output


def test_no_stage_starts_if_the_generator_of_the_calls_fails(site: Site) -> None:
    job = site.run("""
        import joblib
        from standin_jobs.joblib import Backend
        with standin.start() as job, joblib.parallel_config(backend=Backend(job)):
            try:
                joblib.Parallel(2)(joblib.delayed(log)("ran", 1 / (30 - n)) for n in range(40))
            except ZeroDivisionError:
                print(joblib.Parallel(2)(map(joblib.delayed(abs), [-1])))
    """)
    assert job.exits(0) == "[1]\n"
    assert site.lines("ran") == []


def test_calls_can_overlap_and_an_error_names_the_call_and_the_line_of_the_script(site: Site) -> None:
    job = site.run("""
        import joblib
        from standin_jobs.joblib import Backend
        def gated(n): return n and wait_for("go") or n
        def decode(size, suffix): (b"a" * size + suffix).decode()
        with standin.Job() as job, joblib.parallel_config(backend=Backend(job, attempts=1)):
            for n in joblib.Parallel(2, return_as="generator")(joblib.delayed(gated)(n) for n in range(2)):
                print(n, joblib.Parallel(2)([joblib.delayed(abs)(-7)]))
                log("go")
            joblib.Parallel(2)([joblib.delayed(decode)(9000, suffix=b"\\xe9")])
        """)
    assert job.exits(70, "job.py, line", "with the input decode(9000, suffix=b'\\xe9') failed") == "0 [7]\n1 [7]\n"
