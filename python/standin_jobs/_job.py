"""A job, as its script sees it."""

import atexit
import contextlib
import functools
import inspect
import math
import os
import sys
import warnings
from collections.abc import Callable, Iterable, Iterator
from types import TracebackType
from typing import TYPE_CHECKING, Any, Generic, NoReturn, TypedDict, TypeVar

from . import _frames, _process, _task, _values
from ._bindings import WithoutInput, bindings_check
from ._definitions import namesakes
from ._errors import REFUSED_STATUS, JobError, TaskFailed
from ._keys import KeyMaker, lambda_outline
from ._peer import Peer, ResponseStream
from ._settings import job_locations
from ._stage_file import StageWriter, TaskEnvironment, anonymous_file

if TYPE_CHECKING:
    from typing_extensions import Unpack

T = TypeVar("T")
R = TypeVar("R")

MAX_NAME_BYTES = 128
#: The locations of the jobs that this interpreter has started, however their blocks have ended.
_started: set[str] = set()


class StageOptions(TypedDict, total=False):
    """The keyword arguments of `Job.map`, `Job.results` and `Job.once`."""

    #: The name of the stage. By default, that of the function.
    name: str | None
    #: The number of tasks that run at a time on this machine. By default, one per core, or as many as its GPUs allow.
    concurrency: int | None
    #: The number of errors or timeouts without new progress after which a task has failed. By default 3.
    attempts: int | None
    #: The seconds that each attempt may take. By default, there is no limit.
    timeout: float | None
    #: The seconds that a task has to reach its next `save` when it should stop.
    grace_period: float | None
    #: The number of GPUs that each task needs.
    gpus: int | None
    #: Returns what stands for an input when the processes check that they have the same ones. By default, the input.
    key: Callable[[Any], object] | None
    #: Whether a lambda or `partial` must bind the same simple values in every run. By default true.
    check_bindings: bool


def _count(name: str, value: int | None, lowest: int, highest: int) -> int | None:
    if value is None:
        return None
    if isinstance(value, bool) or not hasattr(value, "__index__") or not lowest <= value <= highest:
        raise ValueError(f"{name} must be an integer from {lowest} to {highest}, not {value!r}")
    return int(value)


def _milliseconds(name: str, seconds: float | None) -> int | None:
    if seconds is None:
        return None
    if not hasattr(seconds, "__float__") or not 0 < seconds <= 1e9:
        raise ValueError(f"{name} must be a number of seconds above 0, or None, not {seconds!r}")
    return math.ceil(seconds * 1000)


def _name_of(function: object) -> str:
    while isinstance(function, functools.partial):
        function = function.func
    name: str = getattr(function, "__name__", type(function).__name__)
    return name.encode(errors="replace")[:MAX_NAME_BYTES].decode(errors="ignore")


def _check_function(function: object) -> None:
    if not callable(function):
        raise TypeError(f"the first argument must be a function, not {type(function).__name__}")
    if inspect.iscoroutinefunction(function):
        raise TypeError("a task cannot be an `async def`; pass a function that calls it with `asyncio.run`")


def _stage_call(function: object, options: StageOptions, retry_failed: int) -> dict[str, object]:
    if unknown := options.keys() - StageOptions.__annotations__.keys():
        raise TypeError(f"unknown option {min(unknown)!r}; the options are {', '.join(StageOptions.__annotations__)}")
    _check_function(function)
    name = options.get("name") or _name_of(function)
    return {
        "name": name,
        "bindings": bindings_check(str(name), function if options.get("check_bindings", True) else None),
        "concurrency": _count("concurrency", options.get("concurrency"), 0, 65535),
        "attempts": _count("attempts", options.get("attempts"), 1, 1_000_000),
        "timeout_ms": _milliseconds("timeout", options.get("timeout")),
        "grace_ms": _milliseconds("grace_period", options.get("grace_period")),
        "gpus": _count("gpus", options.get("gpus"), 0, 65535) or 0,
        "retry_failed": _count("retry_failed", retry_failed, 0, 1000) or 0,
    }


def _keys(inputs: list[Any], key: Callable[[Any], object] | None, maker: KeyMaker) -> list[str]:
    values = list(map(key, inputs)) if key else inputs
    try:
        return [maker.key(value) for value in values]
    except (TypeError, ValueError, RecursionError) as error:
        advice = "pass `key=`, with a function that returns a simple value that identifies an input"
        raise TypeError(f"the inputs cannot be compared between processes ({error}); {advice}") from None


def _decode(what: str, data: bytes, definitions: _values.Definitions) -> Any:
    try:
        return _values.loads(data, definitions)
    except Exception as error:
        raise JobError(
            f"{what} cannot be read: {type(error).__name__}: {error}. Install the same packages on all machines; "
            "if its type has changed, call `job.revise` before the stage"
        ) from error


class Results(Generic[R]):
    """The outcomes of a stage as its tasks finish: each index with its result, or with a `TaskFailed`.

    Closing it, or dropping the last reference to it, cancels the remaining tasks.
    """

    def __init__(self, responses: ResponseStream, inputs: list[Any], definitions: _values.Definitions) -> None:
        self._responses = responses
        self._inputs = inputs
        self._definitions = definitions

    def __iter__(self) -> Iterator[tuple[int, R | TaskFailed]]:
        return self

    def __next__(self) -> tuple[int, R | TaskFailed]:
        kind, index, body = next(self._responses)
        if kind == _frames.FAILURE:
            return index, TaskFailed(index, self._inputs[index], body.decode().replace(_frames.LINE_SEPARATOR, "\n"))
        return index, _decode(f"the result of task {index}", body, self._definitions)

    def close(self) -> None:
        self._responses.close()

    def __enter__(self) -> "Results[R]":
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()

    def __del__(self) -> None:
        self.close()


class Job:
    """This process's part in a job. `start` returns it."""

    def __init__(self, peer: Peer) -> None:
        self._peer = peer
        self._variables = dict(os.environ)
        self._classes: dict[str, type] = {}

    def __reduce__(self) -> NoReturn:
        raise TypeError("a task cannot use the job; start all stages from the script")

    def _environment(self) -> TaskEnvironment:
        names = self._variables.keys() | os.environ.keys()
        changed = {name: os.environ.get(name) for name in names if os.environ.get(name) != self._variables.get(name)}
        path = [os.path.abspath(entry) for entry in sys.path]
        return TaskEnvironment(path, list(sys.argv), os.getcwd(), sys.getrecursionlimit(), changed)

    def _start_stage(
        self, function: Callable[[T], R], inputs: Iterable[T], options: StageOptions, retry_failed: int = 0
    ) -> Results[R]:
        self._peer.check()
        call, items = _stage_call(function, options, retry_failed), list(inputs)
        with anonymous_file() as file:
            writer = StageWriter(file)
            definitions = writer.write(function, items, self._environment())
            # A function would keep the data in its closure alive.
            self._classes |= _values.only_classes(definitions)
            for text in writer.warnings:
                warnings.warn(text, RuntimeWarning, stacklevel=3)
            call["keys"] = _keys(items, options.get("key"), KeyMaker(namesakes(writer.used_classes.values())))
            return Results(self._peer.request({"stage": call}, file), items, definitions)

    def results(self, function: Callable[[T], R], inputs: Iterable[T], **options: "Unpack[StageOptions]") -> Results[R]:
        """Like `map`, but yields the outcomes as the tasks finish, and continues after a failure."""
        return self._start_stage(function, inputs, options)

    def map(
        self,
        function: Callable[[T], R],
        inputs: Iterable[T],
        *,
        retry_failed: int = 0,
        **options: "Unpack[StageOptions]",
    ) -> list[R]:
        """Calls `function` with each input, on whichever machines are free, and returns the results in input order.

        Every process must pass the same inputs. Raises `TaskFailed` when the first task has used all its attempts.
        With `retry_failed`, the failed tasks first run again in up to that many further stages.
        """
        results: dict[int, R] = {}
        with self._start_stage(function, inputs, options, retry_failed) as outcomes:
            for index, outcome in outcomes:
                if isinstance(outcome, TaskFailed):
                    raise outcome
                results[index] = outcome
        return [results[index] for index in range(len(results))]

    def once(self, function: Callable[[], R], **options: "Unpack[StageOptions]") -> R:
        """Calls `function` on one machine, and returns its result in every process. Use it for a seed or a listing."""
        _check_function(function)
        is_named = bool(options.get("name"))
        options["name"] = options.get("name") or _name_of(function)
        options.setdefault("concurrency", 1)
        # All lambdas have the same name, so after an edit one could get the stored result of another.
        options.setdefault("key", lambda _: None if is_named else lambda_outline(function))
        return self.map(WithoutInput(function), [None], **options)[0]

    def revise(self, revision: int) -> None:
        """Makes all later stages start from scratch. Keep the call, and raise its number after each further change."""
        self._call({"revise": _count("revision", revision, 0, 2**64 - 1)})

    def finish(self, result: R) -> R:
        """Ends the job, and returns its result: that of the first process to call this."""
        classes = self._classes | _values.classes_in(result)
        first: R = _decode("the job's result", self._call("finish", _values.dumps(result, classes)), classes)
        self._peer.close()
        return first

    def fail(self, reason: str) -> NoReturn:
        """Fails the job on every machine, and raises `JobError`. Starting the job again retries it."""
        self._call({"fail": str(reason).encode(errors="backslashreplace").decode()})
        raise JobError(f"the job failed: {reason}")

    def _call(self, call: object, data: bytes = b"") -> bytes:
        with anonymous_file() as file:
            _frames.write(file, _frames.RESULT, data)
            with contextlib.closing(self._peer.request(call, file)) as responses:
                return b"".join(frame.body for frame in responses)

    def __enter__(self) -> "Job":
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _frames: TracebackType | None) -> None:
        try:
            if error is None and not self._peer.is_closing():
                self.finish(None)
        finally:
            self._peer.close()


def start() -> Job:
    """Starts this process's part in a job, with the settings from the environment and from `standin.toml`.

    Use the job in a `with` block. Leaving the block finishes the job, and a `TaskFailed` that escapes it fails the job.
    After any other exception, only this process leaves. An interpreter can start each job only once.
    """
    if _task.is_worker:
        raise JobError(
            "a task cannot start a job; if it imports the script, guard the script with `if __name__ == ...`"
        )
    _process.open_standard_streams()
    _process.set_exit_statuses()
    if (locations := job_locations()) & _started:
        raise JobError(
            "this interpreter has already started the job, and a second `start` would give the stored results of its "
            "stages to other ones. Use one `with standin.start() as job` block for all stages, and pass `job` to the "
            "code that needs it. To resume the job, run the script again, or restart the notebook's kernel",
            REFUSED_STATUS,
        )
    peer = Peer()
    _started.update(locations)
    atexit.register(peer.close)
    return Job(peer)
