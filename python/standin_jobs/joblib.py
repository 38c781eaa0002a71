"""A joblib backend, with which scikit-learn's searches and other users of `joblib.Parallel` run as stages of a job::

with standin.Job() as job, joblib.parallel_config(backend=Backend(job)):
    search = GridSearchCV(model, grid, n_jobs=-1).fit(X, y)
"""

import copy
import functools
import threading
import types
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import joblib
from joblib.parallel import ParallelBackendBase, SequentialBackend

from ._definitions import global_generator_name, is_top_level
from ._job import Job, StageOptions
from ._keys import cell_contents, public_name

if TYPE_CHECKING:
    from typing_extensions import Unpack

#: What `n_jobs=-1` means. Callers divide their work by it, so it must not depend on the machine.
ALL_WORKERS = 64
#: scikit-learn passes these to its own functions. They differ between processes, and do not affect a result.
_SKLEARN_INTERNALS = ("caller", "callback_ctx")
#: These only affect its messages, and change with the grid. The keys of `start` have them, as in earlier releases.
_SKLEARN_MESSAGES = ("candidate_progress", "split_progress", "verbose")

_Call = tuple[Callable[..., object], tuple[Any, ...], dict[str, Any]]


def _flatten(calls: list[_Call]) -> list[tuple[Any, ...]]:
    """Makes all arguments members of one tuple, so that those of several calls are stored once."""

    def freeze(value: object) -> object:
        # As with joblib's own backend, a seed in the script then applies to the calls.
        return copy.deepcopy(value) if global_generator_name(value) else value

    return [
        (function, tuple(keywords), *map(freeze, (*keywords.values(), *arguments)))
        for function, arguments, keywords in calls
    ]


def _unflatten(flat: tuple[Any, ...]) -> _Call:
    function, names, *values = flat
    return function, tuple(values[len(names) :]), dict(zip(names, values, strict=False))


def _run(flat: tuple[Any, ...]) -> object:
    function, arguments, keywords = _unflatten(flat)
    # The other cores have tasks of their own.
    with joblib.parallel_config(backend="sequential"):
        return function(*arguments, **keywords)


def _key(flat: tuple[Any, ...], ignored: tuple[str, ...] = _SKLEARN_INTERNALS) -> object:
    function, arguments, keywords = _unflatten(flat)
    if type(function).__module__ == "sklearn.utils.parallel":
        # This wrapper also has the warning filters.
        function = getattr(function, "function", function)
    is_sklearn = (getattr(function, "__module__", None) or "").startswith("sklearn.")
    relevant = {name: value for name, value in keywords.items() if not (is_sklearn and name in ignored)}
    if isinstance(function, types.FunctionType) and is_top_level(function):
        # As for the function of any other stage, its defaults are code, which a fix may change.
        return (public_name(function), *cell_contents(function)), arguments, relevant
    return function, arguments, relevant


@dataclass
class _ParallelCall:
    calls: list[_Call] = field(default_factory=list)
    callbacks: list[Callable[[], object]] = field(default_factory=list)
    results: list[object] | None = None


class _OpenCalls(threading.local):
    """The generator of one call of `Parallel` can make another."""

    def __init__(self) -> None:
        self.stack: list[_ParallelCall] = []


class Backend(ParallelBackendBase):  # type: ignore[misc]
    """Runs each call of `joblib.Parallel` as one stage, with these options. A failure is a `TaskFailed`."""

    def __init__(self, job: Job, **options: "Unpack[StageOptions]") -> None:
        super().__init__(nesting_level=0)
        self._job = job
        ignored = _SKLEARN_INTERNALS + (() if job._session.is_positional else _SKLEARN_MESSAGES)
        self._options: StageOptions = {"name": "joblib", "key": functools.partial(_key, ignored=ignored), **options}
        self._open = _OpenCalls()

    def effective_n_jobs(self, n_jobs: int | None) -> int:
        if n_jobs == 0:
            raise ValueError("n_jobs must not be 0")
        return ALL_WORKERS if n_jobs is not None and n_jobs < 0 else n_jobs or 1

    def get_nested_backend(self) -> tuple[object, None]:
        return SequentialBackend(nesting_level=1), None

    def start_call(self) -> None:
        self._open.stack.append(_ParallelCall())

    def stop_call(self) -> None:
        self._open.stack.pop()

    def submit(self, batch: Any, callback: Callable[[], object]) -> tuple[_ParallelCall, slice]:
        call = self._open.stack[-1]
        first = len(call.calls)
        call.calls.extend(batch.items)
        call.callbacks.append(callback)
        return call, slice(first, len(call.calls))

    def retrieve_result(self, submitted: tuple[_ParallelCall, slice], timeout: float | None = None) -> list[object]:
        call, batch = submitted
        if call.results is None:
            # Each callback makes joblib submit more calls, until the list has all of them.
            for callback in call.callbacks:
                callback()
            if getattr(getattr(call.callbacks[0], "parallel", None), "_aborting", False):
                # The generator of the calls has failed, so the list is incomplete. joblib raises its error next.
                return []
            call.results = self._job.map(_run, _flatten(call.calls), **self._options)
        return call.results[batch]
