"""A process that runs one task at a time for the peer, whose socket is its standard input."""

import _signal  # type: ignore[import-not-found]
import atexit
import contextlib
import faulthandler
import functools
import gc
import multiprocessing
import os
import signal
import socket
import sys
import traceback
import warnings
from collections.abc import Callable
from typing import Any, BinaryIO

from . import _caches, _failures, _frames, _logging, _process, _reads, _task
from ._errors import Permanent
from ._forks import STOP_SIGNALS, on_fork
from ._leaks import LeakWatch, has_left_work, is_ordinary
from ._ledger import mark_work
from ._module_values import VariableChecker, describe_differences
from ._modules import SourceFinder
from ._open_files import OpenFiles
from ._spawn import InheritedDefinitions
from ._stage_file import StageReader

_PACKAGE = os.path.dirname(__file__)
_finder = SourceFinder()
_checker = VariableChecker()
_files = OpenFiles()
#: Whether the initializer has run. The peer gives this worker only stages that have the same.
_is_set_up = False


def _on_signal(number: int, _frame: object) -> None:
    if _task.current is None:
        os._exit(128 + number)
    _task.current.is_cancelled = True


def _detach_fork() -> None:
    """A fork of a task, such as a process of `multiprocessing`, is not that task."""
    _task.current = None
    _task.is_worker = False
    for number in STOP_SIGNALS:
        if signal.getsignal(number) is _on_signal:
            signal.signal(number, signal.SIG_DFL)


def _describe(error: BaseException) -> str:
    """The traceback, without the frames of this package at its start."""
    frames = error.__traceback__
    while frames and os.path.dirname(frames.tb_frame.f_code.co_filename) == _PACKAGE:
        frames = frames.tb_next
    return "".join(traceback.format_exception(type(error), error, frames)).rstrip()


class _Stage:
    def __init__(self, descriptor: int, variables: dict[str, str]) -> None:
        self.reader = StageReader(descriptor)
        self._variables = variables
        self._function: Callable[[Any], object] | None = None
        self._definitions: dict[str, object] = {}
        self._inherited = InheritedDefinitions(descriptor, self.reader)
        #: Whether a failure has left the process in a state in which it should run no other task.
        self.is_spent = False

    def close(self) -> Callable[[], object]:
        """Returns a weak reference to the mapping of the stage's file."""
        self._inherited.close()
        return self.reader.close()

    def _apply_environment(self) -> None:
        environment = self.reader.environment
        sys.path[:], sys.argv[:] = environment.path, environment.argv
        _finder.use(environment.modules)
        sys.setrecursionlimit(environment.recursion_limit)
        has_gpus = "CUDA_VISIBLE_DEVICES" in self._variables
        wanted = dict(self._variables)
        for name, value in environment.variables.items():
            if name.startswith("STANDIN_") or (has_gpus and name == "CUDA_VISIBLE_DEVICES"):
                continue
            if value is None:
                wanted.pop(name, None)
            else:
                wanted[name] = value
        for name in os.environ.keys() - wanted.keys():
            del os.environ[name]
        os.environ.update(wanted)
        if environment.manager_key:
            multiprocessing.current_process().authkey = environment.manager_key

    def _load(self) -> Callable[[Any], object]:
        global _is_set_up
        self._apply_environment()
        environment = self.reader.environment
        _checker.compare(environment.module_values)
        function, definitions = self.reader.load_code()
        self._definitions.update(definitions)
        _logging.apply(environment.loggers)
        if self.reader.setup and not _is_set_up:
            self.reader.setup()
            _is_set_up = True
        # The initializer may have given a module the script's values.
        if different := _checker.compare(environment.module_values):
            if environment.is_declared:
                raise Permanent(describe_differences(different))
            warnings.warn(describe_differences(different), RuntimeWarning, stacklevel=1)
        return function

    def _load_input(self, index: int, attempt: _task.Attempt) -> object:
        value = self.reader.load_input(index)
        attempt.report_files(value)
        return value

    def _describe_failure(self, error: BaseException) -> tuple[bytes, bytes]:
        text = _describe(error)
        kinds = {Permanent: _frames.PERMANENT, MemoryError: _frames.SHORTAGE}
        kind = next((kind for base, kind in kinds.items() if isinstance(error, base)), _frames.FAILURE)
        lines = (line for line in text.replace("\0", "\\0").splitlines() if line.strip(" ~^"))
        message = _frames.LINE_SEPARATOR.join(lines).encode(errors="backslashreplace")
        return kind, message + b"\0" + _failures.encode(error, text, self._definitions)

    def run(self, index: int, progress: bytes, link: socket.socket, output: BinaryIO) -> tuple[bytes, bytes]:
        """Returns the kind and the body of the answer."""
        note_work = functools.partial(mark_work, self.reader.environment.work_marks, index)
        _task.current = attempt = _task.Attempt(
            link, output, self._definitions, progress, self.reader.environment.is_declared, note_work
        )
        try:
            os.chdir(self.reader.environment.directory)
            if self._function is None:
                self._function = self._load()
            with _reads.watching(self.reader.environment.is_declared):
                result = self._function(self._load_input(index, attempt))
                _files.flush()
                attempt.report_opened_files()
            answer = _frames.RESULT, _task.encode(result, self._definitions, "result")
            attempt.note_work()
        except BaseException as error:
            answer = self._describe_failure(error)
            self.is_spent = self._function is None or not is_ordinary(error) or has_left_work()
        # The signal may also have ended a subprocess, whose incomplete output the task has used.
        return (_frames.CANCELLED, b"") if attempt.is_cancelled else answer


def _receive(link: socket.socket) -> tuple[_frames.Frame, list[int]]:
    """Reads without a buffer, which would drop the attached file."""
    header, files, _, _ = socket.recv_fds(link, _frames.HEADER.size, 1, socket.MSG_WAITALL)
    if len(header) < _frames.HEADER.size:
        raise EOFError
    kind, number, length = _frames.HEADER.unpack(header)
    if not length:
        return _frames.Frame(kind, number, b""), files
    # Nothing follows a body until the task has ended.
    with link.makefile("rb") as source:
        return _frames.Frame(kind, number, _frames.read_exactly(source, length)), files


class _Worker:
    def __init__(self, link: socket.socket) -> None:
        self._link = link
        self._output = link.makefile("wb")
        self._variables = dict(os.environ)
        self._process = os.getpid()
        self._stage: _Stage | None = None
        self._leaks = LeakWatch()

    def release(self, is_final: bool = False) -> None:
        """Frees the variables of the stage. Their files are closed last, each before the one that it writes to."""
        streams = _files.streams()
        mapping = self._stage.close() if self._stage else None
        self._stage = _task.current = None
        if is_final:
            _caches.clear()
        # A class is part of a cycle. A full collection takes longer than a short stage, so it is the last resort.
        gc.collect(1)
        if streams or (mapping and mapping() is not None):
            gc.collect()

    def end(self) -> None:
        _files.flush()
        self.release(is_final=True)

    def _run(self, stage: _Stage, task: _frames.Frame) -> None:
        # The previous task may have installed handlers of its own. `signal.signal` takes longer than a tiny task.
        for number in STOP_SIGNALS:
            _signal.signal(number, _on_signal)
        kind, body = stage.run(task.number, task.body, self._link, self._output)
        _process.flush()
        if os.getpid() != self._process:
            os._exit(0)
        if stage.is_spent or self._leaks.has_leaked(stage.reader.environment.stage):
            _frames.write(self._output, _frames.RETIRING)
        _frames.write(self._output, kind, body)
        _task.current = None

    def serve(self) -> None:
        while True:
            frame, files = _receive(self._link)
            if frame.kind in (_frames.STAGE, _frames.RELEASE):
                self.release()
                self._stage = _Stage(files[0], self._variables) if frame.kind == _frames.STAGE else None
            elif self._stage is not None:
                self._run(self._stage, frame)
            del frame


def main() -> None:
    link = socket.socket(fileno=os.dup(0))
    with open(os.devnull) as nothing:
        os.dup2(nothing.fileno(), 0)
    faulthandler.enable()
    _task.is_worker = True
    on_fork(_detach_fork)
    worker = _Worker(link)
    # This runs after the exit handlers of the tasks.
    atexit.register(worker.end)
    with contextlib.suppress(EOFError, ConnectionError):
        worker.serve()
