"""A pytest plugin that puts the standin backend in place of joblib's default one, for joblib's own tests.

It appends each case that has used the backend to the file `outcomes`.
"""

import contextlib
import functools
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import joblib.parallel
import pytest

import standin_jobs as standin
from standin_jobs.joblib import Backend

_used: set[str] = set()


@pytest.fixture(autouse=True)
def _replace_default_backend(
    request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> Iterator[None]:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    with contextlib.ExitStack() as stack:
        job = functools.cache(lambda: stack.enter_context(standin.Job()))

        class Replacement(Backend):
            def __init__(self, nesting_level: int | None = None, **settings: Any) -> None:
                _used.add(request.node.nodeid)
                self._settings = settings
                super().__init__(job(), attempts=1)

            def configure(self, n_jobs: int | None = 1, parallel: Any = None, **settings: Any) -> int:
                # Some cases wait until that many workers run.
                self._options["concurrency"] = min(4, self.effective_n_jobs(n_jobs))
                return super().configure(n_jobs, parallel, **self._settings | settings)

        monkeypatch.setitem(joblib.parallel.BACKENDS, "loky", Replacement)
        yield


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    if report.nodeid in _used and (report.when == "call" or report.failed):
        with open("outcomes", "a") as file:
            print(report.outcome, report.nodeid.partition("::")[2], file=file)
