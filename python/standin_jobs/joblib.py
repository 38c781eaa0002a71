"""A joblib backend, with which scikit-learn's searches and other users of `joblib.Parallel` run as stages of a job::

with standin.Job() as job, joblib.parallel_config(backend=Backend(job)):
    search = GridSearchCV(model, grid, n_jobs=-1).fit(X, y)
"""

import copy
import functools
import itertools
import multiprocessing
import reprlib
import types
import warnings
import weakref
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import joblib
from joblib.parallel import ParallelBackendBase, SequentialBackend

from ._definitions import global_generator_name, is_top_level
from ._errors import TaskFailed
from ._failures import with_type_of
from ._job import Job, Results, _name_of
from ._keys import cell_contents, public_name
from ._options import StageOptions

if TYPE_CHECKING:
    from typing_extensions import Unpack

#: What `n_jobs=-1` means. Callers divide their work by it, so it must not depend on the machine.
ALL_WORKERS = 64
#: scikit-learn passes these to its own functions. They differ between processes, and do not affect a result.
_SKLEARN_INTERNALS = ("caller", "callback_ctx")
#: These only affect its messages, and change with the grid. The keys of `start` have them, as in earlier releases.
_SKLEARN_MESSAGES = ("candidate_progress", "split_progress", "verbose")
#: These settings of `Parallel` only choose a backend, or tune how joblib's own workers get their data.
_TUNING = {"context", "max_nbytes", "mmap_mode", "prefer", "require", "temp_folder", "verbose"}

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


def _unwrap(function: Callable[..., object]) -> Callable[..., object]:
    """The wrapper of scikit-learn also has the warning filters."""
    is_wrapper = type(function).__module__ == "sklearn.utils.parallel"
    return getattr(function, "function", function) if is_wrapper else function


def _key(flat: tuple[Any, ...], ignored: tuple[str, ...] = _SKLEARN_INTERNALS) -> object:
    function, arguments, keywords = _unflatten(flat)
    function = _unwrap(function)
    is_sklearn = (getattr(function, "__module__", None) or "").startswith("sklearn.")
    relevant = {name: value for name, value in keywords.items() if not (is_sklearn and name in ignored)}
    if isinstance(function, types.FunctionType) and is_top_level(function):
        # As for the function of any other stage, its defaults are code, which a fix may change.
        return (public_name(function), *cell_contents(function)), arguments, relevant
    return function, arguments, relevant


class _CallText:
    """Shows a call as the user has written it."""

    def __init__(self, call: _Call) -> None:
        self._call = call

    def __repr__(self) -> str:
        function, arguments, keywords = self._call
        words = [*map(reprlib.repr, arguments), *(f"{name}={reprlib.repr(it)}" for name, it in keywords.items())]
        return f"{getattr(function, '__name__', type(function).__name__)}({', '.join(words)})"


class _ParallelCall:
    """One call of `Parallel`. Its batches refer to it, so its stage is cancelled when joblib drops them."""

    def __init__(self, parallel: Any, options: StageOptions, is_ordered: bool) -> None:
        self.id = parallel._call_id
        self.options = options
        self.calls: list[_Call] = []
        self._is_ordered = is_ordered
        self._outcomes: Results[object] | None = None
        self._early: dict[int, object] = {}

    def _start(self, job: Job, running: "_RunningCalls") -> Results[object]:
        """Stages that overlap need different names, as when a loop over one generator calls `Parallel` again."""
        default = _run.__name__ if job._session.is_positional else _name_of(_unwrap(self.calls[0][0]))
        first = self.options.get("name") or default
        names = itertools.chain([first], (f"{first} {number}" for number in itertools.count(2)))
        running[self] = name = next(name for name in names if name not in running.values())
        options: StageOptions = {**self.options, "name": name}
        return job.results(_run, _flatten(self.calls), **options)

    def take(self, job: Job, batch: range, running: "_RunningCalls") -> list[object]:
        """Without an order, a batch gets whichever results come next."""
        try:
            self._outcomes = self._outcomes or self._start(job, running)
            values = [self._result(self._outcomes, index) for index in batch]
        except BaseException:
            running.pop(self, None)
            if self._outcomes:
                self._outcomes.close()
            raise
        if batch.stop == len(self.calls):
            next(self._outcomes, None)
            running.pop(self, None)
        return values

    def _result(self, outcomes: Results[object], wanted: int) -> object:
        while wanted not in self._early:
            index, outcome = next(outcomes)
            if isinstance(outcome, TaskFailed):
                outcome._parts = index, _CallText(self.calls[index]), outcome.reason
                is_late = outcome.exception is None and ": it timed out after " in outcome.reason
                raise with_type_of(multiprocessing.TimeoutError() if is_late else outcome.exception, outcome)
            self._early[index if self._is_ordered else wanted] = outcome
        return self._early.pop(wanted)


#: The calls whose stages are in progress, with the names of those.
_RunningCalls = weakref.WeakKeyDictionary[_ParallelCall, str]


@dataclass
class _ParallelState:
    options: StageOptions
    call: Callable[[], _ParallelCall | None] = lambda: None


@dataclass
class _Batch:
    call: _ParallelCall
    tasks: range
    callback: Callable[[], Any]


class Backend(ParallelBackendBase):  # type: ignore[misc]
    """Runs each call of `joblib.Parallel` as one stage, with these options. By default, it is named after its function.

    A failure is a `TaskFailed` that also has the type of the original exception. `timeout` limits each attempt.

    Set `n_jobs=-1`. With `n_jobs=1`, every process does all the work itself, as it does for a search's final fit. A
    random search, a shuffled split or a parallel estimator is refused without a `random_state` that all processes
    share. A generator from `return_as` reads all its inputs first, and starts its stage with the first result that you
    ask for. The backend is tested with joblib 1.6 and scikit-learn 1.9.
    """

    supports_return_generator = True
    supports_timeout = True

    def __init__(self, job: Job, **options: "Unpack[StageOptions]") -> None:
        super().__init__(nesting_level=0)
        self._job = job
        ignored = _SKLEARN_INTERNALS + (() if job._session.is_positional else _SKLEARN_MESSAGES)
        self._options: StageOptions = {"key": functools.partial(_key, ignored=ignored), **options}
        if job._session.is_positional:
            self._options.setdefault("name", "joblib")
        self._states: weakref.WeakKeyDictionary[object, _ParallelState] = weakref.WeakKeyDictionary()
        self._running = _RunningCalls()

    def effective_n_jobs(self, n_jobs: int | None) -> int:
        if n_jobs == 0:
            raise ValueError("n_jobs == 0 in Parallel has no meaning")
        return ALL_WORKERS if n_jobs is not None and n_jobs < 0 else n_jobs or 1

    def configure(self, n_jobs: int | None = 1, parallel: Any = None, **settings: Any) -> int:
        options = self._options.copy()
        if settings.get("initializer") is not None:
            options.update({"initializer": settings["initializer"], "initargs": tuple(settings.get("initargs", ()))})
        if parallel.timeout is not None:
            options["timeout"] = parallel.timeout
        ignored = sorted(settings.keys() - _TUNING - {"initializer", "initargs"})
        ignored += ["mmap_mode"] if settings.get("mmap_mode") in ("r+", "w+", "c") else []
        # joblib then runs the calls in the script.
        if self.effective_n_jobs(n_jobs) == 1:
            ignored += [f"{name} with n_jobs=1" for name in sorted(options.keys() - self._options.keys())]
        if ignored:
            warnings.warn(f"the standin backend ignores {', '.join(ignored)}", RuntimeWarning, stacklevel=4)
        self._states[parallel] = _ParallelState(options)
        # A stage needs all its inputs first, and joblib must ask for each batch, because no other thread waits for it.
        parallel.pre_dispatch, parallel.return_ordered = "all", True
        return self.effective_n_jobs(n_jobs)

    def get_nested_backend(self) -> tuple[object, None]:
        return SequentialBackend(nesting_level=1), None

    def submit(self, batch: Any, callback: Any) -> _Batch:
        state = self._states[callback.parallel]
        call = state.call()
        if call is None or call.id != callback.parallel_call_id:
            call = _ParallelCall(callback.parallel, state.options, callback.parallel.return_as != "generator_unordered")
            state.call = weakref.ref(call)
        first = len(call.calls)
        call.calls.extend(batch.items)
        return _Batch(call, range(first, len(call.calls)), weakref.ref(callback))

    def retrieve_result(self, batch: _Batch, timeout: float | None = None) -> list[object]:
        results = batch.call.take(self._job, batch.tasks, self._running)
        batch.callback()()
        return results
