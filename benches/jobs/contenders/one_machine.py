"""Python jobs on one machine, with each system's defaults. Each imports its library only when it is chosen.

The arguments are the system, the work, its size, the time of the start, and the file for the record.
"""

import contextlib
import json
import sys
import time
import zlib
from collections.abc import Callable, Iterator, Sequence

Map = Callable[[Callable[[int], float], Sequence[int]], list[float]]


@contextlib.contextmanager
def on_standin() -> Iterator[Map]:
    import standin_jobs

    with standin_jobs.start() as job:
        yield job.map


@contextlib.contextmanager
def on_ray() -> Iterator[Map]:
    from . import ray_offline

    # isort: split
    import ray

    def run(function: Callable[[int], float], inputs: Sequence[int]) -> list[float]:
        task = ray.remote(function)
        return list(ray.get([task.remote(n) for n in inputs]))

    ray_offline.prepare_head()
    with ray.init(include_dashboard=False, log_to_driver=False):
        yield run


@contextlib.contextmanager
def on_dask() -> Iterator[Map]:
    import distributed

    with distributed.Client(host="127.0.0.1", dashboard_address=None) as client:
        yield lambda function, inputs: client.gather(client.map(function, inputs, pure=False))


@contextlib.contextmanager
def on_joblib() -> Iterator[Map]:
    import joblib

    yield lambda function, inputs: joblib.Parallel(-1)(joblib.delayed(function)(n) for n in inputs)


SYSTEMS = {"standin": on_standin, "Ray": on_ray, "Dask": on_dask, "joblib": on_joblib}


def first_task(system: str, started: float) -> tuple[float, int]:
    with SYSTEMS[system]() as run:
        return run(lambda _: time.time(), [0])[0] - started, 0


def tiny_tasks(system: str, count: int) -> tuple[float, int]:
    with SYSTEMS[system]() as run:
        run(lambda n: n * n, range(count // 10))
        started = time.perf_counter()
        squares = run(lambda n: n * n, range(count))
        return time.perf_counter() - started, zlib.crc32(repr(squares).encode())


def grid_search(system: str, candidates: int) -> tuple[float, int]:
    """Includes the start of the workers, and the end of standin's job."""
    import joblib
    from sklearn.datasets import make_classification
    from sklearn.ensemble import RandomForestClassifier
    from sklearn.model_selection import GridSearchCV

    data = make_classification(3000, random_state=0)
    grid = {"min_samples_leaf": range(1, candidates + 1)}
    search = GridSearchCV(RandomForestClassifier(random_state=0), grid, n_jobs=-1)
    started = time.perf_counter()
    if system == "standin":
        import standin_jobs.joblib

        with standin_jobs.start() as job, joblib.parallel_config(backend=standin_jobs.joblib.Backend(job)):
            search.fit(*data)
    else:
        search.fit(*data)
    return time.perf_counter() - started, zlib.crc32(search.cv_results_["mean_test_score"].tobytes())


def main() -> None:
    system, work, size, started, record = sys.argv[1:]
    if work == "first-task":
        seconds, result = first_task(system, float(started))
    else:
        seconds, result = {"tiny": tiny_tasks, "grid-search": grid_search}[work](system, int(size))
    with open(record, "w") as file:
        json.dump({"seconds": seconds, "result": result}, file)


if __name__ == "__main__":
    main()
