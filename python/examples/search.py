"""A parameter search: which logistic map best explains a series of measurements?

Run it with `standin run -n 3 -- python search.py`.
"""

import itertools
import random
from dataclasses import dataclass

import standin_jobs as standin


@dataclass(frozen=True, order=True)
class Parameters:
    growth: float
    start: float


def simulate(parameters: Parameters, steps: int) -> list[float]:
    series = [parameters.start]
    while len(series) < steps:
        series.append(parameters.growth * series[-1] * (1 - series[-1]))
    return series


def measure() -> list[float]:
    return [value + random.gauss(0, 0.001) for value in simulate(Parameters(3.3, 0.2), 200)]


def main() -> None:
    grid = [Parameters(growth / 100, start / 100) for growth, start in itertools.product(range(250, 400), range(1, 50))]
    with standin.Job() as job:
        # The noise is random, so one machine measures for all.
        measured = job.once(measure)

        def error(parameters: Parameters) -> float:
            return sum((a - b) ** 2 for a, b in zip(simulate(parameters, len(measured)), measured, strict=True))

        _, best = min(zip(job.map(error, grid), grid, strict=True))
        print(job.finish(best))


if __name__ == "__main__":
    main()
