"""What a task can call: `save`, `restore`, `report_progress`, `store` and `fetch`."""

import contextlib
import gc
import os
import resource
import select
import socket
import struct
import subprocess
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterable
from typing import Any, BinaryIO, TypeVar, overload

from . import _frames, _process, _reads, _values
from ._errors import Cancelled, JobError, Permanent
from ._files import file_names
from ._handles import Stored, locations, pickled_handles, to_fetch

T = TypeVar("T")

#: The least seconds between two saves, and between two reports.
MIN_INTERVAL = 0.1
#: The pause after a save, as a multiple of its duration. This keeps saving within 2% of a task's time.
PAUSE_FACTOR = 50
#: The longest pause, in seconds, unless the previous save was slow too. One slow save may only have stalled.
MAX_PAUSE_AFTER_STALL = 60.0
_TOKEN_BYTES = 16


def _has_open_subprocess(kind: type = subprocess.Popen) -> bool:
    """Whether nobody has waited for a `Popen` yet. One that the task has dropped may still be its server."""
    # A loop over all objects could take longer than the grace period.
    processes = (vars(value) for value in gc.get_referrers(kind) if type(value) is kind)
    is_open = any(it.get("pid") and it.get("returncode") is None for it in processes)
    return is_open or any(map(_has_open_subprocess, kind.__subclasses__()))


def _has_ended_pipe() -> bool:
    """Whether an open pipe or terminal has lost its writer, which need not have been a `Popen`."""
    poller = select.poll()
    with contextlib.suppress(OSError):
        for descriptor in map(int, os.listdir("/proc/self/fd")):
            poller.register(descriptor, select.POLLHUP)
    return any(descriptor > 2 and events & select.POLLHUP for descriptor, events in poller.poll(0))


class Attempt:
    """One run of a task in a worker."""

    def __init__(
        self,
        link: socket.socket,
        output: BinaryIO,
        definitions: _values.Definitions,
        progress: bytes,
        watches_files: bool,
        note_work: Callable[[], None],
    ) -> None:
        #: Called before a result or progress is sent.
        self.note_work = note_work
        self._link = link
        self._watches_files = watches_files
        #: The handles whose values exist only once this attempt has succeeded.
        self.stored: set[Stored[Any]] = set()
        self.output = output
        self.definitions = definitions
        self.progress = progress
        self.is_cancelled = False
        self.has_restored = False
        self.next_save = 0.0
        self._max_pause = MAX_PAUSE_AFTER_STALL
        self.next_report = 0.0
        #: The resource usage of the subprocesses that had ended at the last save.
        self.ended_children = resource.getrusage(resource.RUSAGE_CHILDREN)

    def report_files(self, value: object) -> None:
        """Makes the result depend on the files that an input names."""
        if self._watches_files and (names := file_names(value)):
            _frames.write(self.output, _frames.FILES, b"".join(name + b"\0" for name in names))

    def report_opened_files(self) -> None:
        """Makes the next progress or result depend on the files that the task has read."""
        if _reads.current and (names := _reads.current.inputs()):
            _frames.write(self.output, _frames.OPENED, b"".join(name + b"\0" for name in names))

    def ask(self, request: _frames.Frame, answers: int) -> list[_frames.Frame]:
        try:
            _frames.write(self.output, request.kind, request.body, request.number)
            with self._link.makefile("rb") as source:
                return [_frames.read(source) for _ in range(answers)]
        except BaseException as error:
            # The rest of this exchange would be taken for a part of the next one.
            if not isinstance(error, (EOFError, ConnectionError)):
                traceback.print_exc()
            os._exit(1)

    def schedule_next_save(self, started: float) -> None:
        now = time.monotonic()
        pause = max(MIN_INTERVAL, PAUSE_FACTOR * (now - started))
        self.next_save = min(started + pause, now + self._max_pause)
        self._max_pause = max(MAX_PAUSE_AFTER_STALL, pause)

    def may_have_used_subprocess(self) -> bool:
        """Whether the task has a subprocess, or has waited for one since the last save."""
        # `active_children` would hide a process that has just ended.
        if getattr(sys.modules.get("multiprocessing.process"), "_children", None):
            return True
        has_waited = resource.getrusage(resource.RUSAGE_CHILDREN) != self.ended_children
        return has_waited or _has_ended_pipe() or _has_open_subprocess()


#: The attempt that this process is running.
current: Attempt | None = None
is_worker = False


def _own_attempt() -> Attempt | None:
    # Another thread could outlive its task, and would then replace the progress of the next one.
    if is_worker and threading.current_thread() is not threading.main_thread():
        raise Permanent("call `save`, `restore`, `report_progress`, `store` and `fetch` from the task's own thread")
    return current


def encode(value: object, definitions: _values.Definitions, what: str, named: dict[str, object] | None = None) -> bytes:
    try:
        return _values.dumps(value, definitions, what == "progress", named)
    except MemoryError:
        raise
    except Exception as error:
        raise Permanent(f"the {what} cannot be pickled and read again: {error}") from error


def save(progress: object, *, force: bool = False) -> None:
    """Saves the task's progress, from which it continues on any machine. Outside a task, it does nothing.

    It is cheap enough for an inner loop, because it skips calls that come too soon, unless `force` is set. It raises
    `Cancelled` if the task should stop. It saves first, unless the stop may have interrupted a subprocess, whose output
    would be incomplete. Call it, `restore` and `report_progress` from the task's own thread.

    Progress and results are pickles of up to 2 GiB, with these rules:

    - Define their classes and functions at the top level, with distinct names. They are then stored by name, so they
      keep their identity, and a fix applies to them. A lambda, a closure from a factory and whatever a task defines are
      stored as copies, with their old code and the variables that they use, which must be picklable. A class that
      shares its name may be copied too, and changing its constants can make stored results unreadable.
    - Pass changing state to a stored function as an argument. A restored function still reads the global `model`, and
      not the one that was saved with it. If its closure or defaults share a mutable object with the progress, `save`
      refuses it, and a result gets a copy of it.
    """
    attempt = _own_attempt()
    if attempt is None:
        return
    started, must_stop = time.monotonic(), attempt.is_cancelled
    if must_stop and attempt.may_have_used_subprocess():
        _process.report(
            "standin: a task's last progress is not saved, because the stop may have ended its subprocess; "
            "if it needs none at this point, wait for each `Popen` that it has started"
        )
        raise Cancelled
    if force or must_stop or started >= attempt.next_save:
        attempt.ended_children = resource.getrusage(resource.RUSAGE_CHILDREN)
        with pickled_handles() as handles:
            data = encode(progress, attempt.definitions, "progress")
        if not attempt.stored.isdisjoint(handles):
            raise Permanent(
                "the progress cannot contain a handle from this task's `store`, whose value exists only after the task "
                "has succeeded; save the value itself"
            )
        attempt.progress = data
        attempt.report_opened_files()
        attempt.note_work()
        _frames.write(attempt.output, _frames.PROGRESS, attempt.progress)
        attempt.schedule_next_save(started)
    if must_stop:
        raise Cancelled


def restore(default: T) -> T:
    """Returns the progress that this task has saved last, on any machine, or else `default`.

    It changes no variable, so continue with what it returns. A task has one progress value, so it fails if it calls
    this function twice.
    """
    attempt = _own_attempt()
    if attempt is None:
        return default
    if attempt.has_restored:
        raise Permanent(
            "a task has one progress value, so a second `restore` would continue from the progress of its first part; "
            "run each part as a task of its own, or restore once and include the number of the part in the progress. "
            "To roll back within a task, keep a copy in memory"
        )
    attempt.has_restored = True
    if not attempt.progress:
        return default
    try:
        progress: T = _values.loads(attempt.progress, attempt.definitions)
    except Exception as error:
        advice = "if its type has changed, call `job.revise` before the stage"
        raise RuntimeError(f"the saved progress cannot be read: {error}; {advice}") from error
    return progress


def report_progress(fraction: float) -> None:
    """Shows how much of this task is done, from 0 to 1, in the progress bar and in `standin tasks`."""
    attempt = _own_attempt()
    if attempt is not None and time.monotonic() >= attempt.next_report:
        (bits,) = struct.unpack("<Q", struct.pack("<d", fraction))
        _frames.write(attempt.output, _frames.FRACTION, number=bits)
        attempt.next_report = time.monotonic() + MIN_INTERVAL


def store(value: T) -> Stored[T]:
    """Stores a value in the cluster, and returns a small handle for the task's result. No script receives the value.

    The values of a task are kept only if it succeeds, and are in memory until then. Together they can have 2 GiB. They
    follow the rules of `save` for pickles, and can contain other handles. They stay on disk until the job ends, unless
    `Job.scope`, `Job.iterate` or `Job.release` deletes them.
    """
    attempt = _own_attempt()
    if attempt is None:
        raise JobError("only a task can store a value; in the script, use `job.once(lambda: standin.store(load()))`")
    token = os.urandom(_TOKEN_BYTES)
    named: dict[str, object] = {}
    with pickled_handles() as inner:
        data = encode(value, attempt.definitions, "value", named)
    length, data = len(data) + len(token), b"".join([data, token, locations(dict.fromkeys(inner))])
    (answer,) = attempt.ask(_frames.Frame(_frames.STORE, length, data), answers=1)
    handle: Stored[T] = Stored(answer.body, token, answer.number, named)
    attempt.stored.add(handle)
    return handle


@overload
def fetch(handles: Stored[T], /) -> T: ...
@overload
def fetch(handles: Iterable[Stored[T]], /) -> list[T]: ...
def fetch(handles: object, /) -> object:
    """Returns the value of a handle in a task, or the values of a list of handles, which it transfers concurrently.

    Each call returns new copies. The wait does not count towards the task's timeout. If a value no longer exists, the
    task fails. A task preferably runs on a machine that has the values of the handles in its input.
    """
    attempt, wanted = _own_attempt(), to_fetch(handles)
    if attempt is None:
        raise JobError("only a task can call `standin.fetch`; in the script, call `job.fetch`")
    if not attempt.stored.isdisjoint(wanted):
        raise Permanent("a task cannot fetch what it has stored, which exists only after the task has succeeded")
    frames = attempt.ask(_frames.Frame(_frames.FETCH, 0, locations(wanted)), answers=len(wanted))[::-1]
    # Each pickle is freed as soon as it has been read.
    values = [_values.load_stored(handle, frames.pop().body) for handle in wanted]
    attempt.report_files(values)
    return values[0] if isinstance(handles, Stored) else values
