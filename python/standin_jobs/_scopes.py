"""Runs the functions of scopes and loops when the peer asks for that. `scopes.rs` is the other end.

The peer sends the number of each step, and the script marks its requests with that number. When the library drops a
step, the sockets of its requests close, which raises `StepDropped` in the script.
"""

import contextlib
import functools
import itertools
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, BinaryIO, Generic, TypeVar

from . import _frames, _process, _reads, _values
from ._computation import Computation
from ._errors import JobError
from ._handles import locations, pickled_handles
from ._peer import Peer, ResponseStream
from ._stage_file import anonymous_file

R = TypeVar("R")

#: Takes the round and the pickle of the state.
Step = Callable[[int, bytes], object]

_ROUND_BYTES = 8
_OTHER_THREAD = (
    "another thread is running a scope or loop. A replacement may skip that, so all calls of the job must come from "
    "that thread until it has ended; use `job.results` to run several stages at a time"
)


@dataclass(frozen=True)
class Break(Generic[R]):
    """The step of `Job.iterate` returns it to end the loop with this result."""

    __module__ = "standin_jobs"

    result: R


class StepDropped(BaseException):
    """Stops the function of a scope or loop, because other processes have completed it. Let it propagate."""


def refusing_changes(step: Step, name: str, before: Computation, compute: Callable[[], Computation]) -> Step:
    """`compute` finds the variables that the step reaches. That can be slow, so few rounds are checked."""
    calls = itertools.count(1)
    reported: set[str] = set()

    def check() -> None:
        after = compute()
        for variable in after.changes_since(before):
            advice = (
                "A replacement or a resume skips a finished scope or round, and would miss that change; return the "
                "value in the result or the state instead"
            )
            if variable not in after.unstable:
                ignore = f'If it affects no result, pass ignore=["{variable}"]'
                raise TypeError(f"`{name}` has changed `{variable}`. {advice}. {ignore}")
            if variable not in reported:
                reported.add(variable)
                _process.report(f"standin: `{name}` may have changed `{variable}`, unless it only reads it. {advice}")

    def checked(number: int, state: bytes) -> object:
        outcome = step(number, state)
        if next(calls).bit_count() == 1 or isinstance(outcome, Break):
            check()
        return outcome

    return checked


def write_value(file: BinaryIO, value: object, definitions: _values.Definitions) -> str:
    """Writes a state or a result at the start of a request's file, and returns the locations of its handles."""
    with pickled_handles() as handles:
        _frames.write(file, _frames.RESULT, _values.dumps(value, definitions))
    return locations(dict.fromkeys(handles)).decode()


class OpenSteps:
    """The scopes and loops that a script is in. All its requests belong to the innermost step."""

    def __init__(self) -> None:
        self._numbers: list[int] = []
        self._mutex = threading.RLock()
        self._thread: int | None = None

    @property
    def is_in_scope(self) -> bool:
        return self._thread is not None

    @contextlib.contextmanager
    def claim(self) -> Iterator[None]:
        """Reserves the job for this thread. Nothing shows whether another one works for the scope or beside it."""
        if not self._mutex.acquire(blocking=False):
            raise JobError(_OTHER_THREAD)
        outer, self._thread = self._thread, threading.get_ident()
        try:
            yield
        finally:
            self._thread = outer
            self._mutex.release()

    def request(self, peer: Peer, call: object, file: BinaryIO) -> ResponseStream:
        thread = self._thread
        if thread not in (None, threading.get_ident()):
            raise JobError(_OTHER_THREAD)
        if thread is None or not self._numbers:
            return peer.request(call, file)
        return peer.request(call, file, self._numbers[-1], functools.partial(self._explain_end, self._numbers[-1]))

    def _explain_end(self, number: int) -> BaseException:
        if number in self._numbers:
            return StepDropped()
        return JobError("this stage has ended with its scope or round; read its results before the function returns")

    def serve(self, peer: Peer, responses: ResponseStream, step: Step, definitions: _values.Definitions) -> bytes:
        """Runs steps until the scope or loop has a result, and returns its pickle."""
        failure: BaseException | None = None
        while True:
            try:
                frame = next(responses)
            except JobError:
                if not isinstance(failure, Exception):
                    raise
                break
            if frame.kind == _frames.RESULT:
                return frame.body
            failure = self._run_step(peer, frame, step, definitions)
        raise failure

    def _run_step(
        self, peer: Peer, frame: _frames.Frame, step: Step, definitions: _values.Definitions
    ) -> BaseException | None:
        """Returns the step's exception. It is void if other processes have completed the step and deleted its data."""
        failure: BaseException | None = None
        end: object
        with anonymous_file() as file, _reads.watching(True, has_directories=True) as opened:
            self._numbers.append(frame.number)
            try:
                outcome: Any = step(int.from_bytes(frame.body[:_ROUND_BYTES], "little"), frame.body[_ROUND_BYTES:])
                kind, value = ("break", outcome.result) if isinstance(outcome, Break) else ("continue", outcome)
                end = {kind: write_value(file, value, definitions)}
            except (Exception, StepDropped) as error:
                failure, end = error, "raise"
            finally:
                self._numbers.pop()
            peer.request({"end_step": [end, [list(name) for name in opened.inputs()]]}, file, frame.number).drop()
        return failure
