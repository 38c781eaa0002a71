"""The peer of one `Job` or `start`: when it starts, when it starts again, and what becomes of its directory."""

import atexit
import os
import threading
import weakref
from collections.abc import Iterable
from pathlib import Path

from . import _process, _task
from ._ending import has_crashed, watch_script
from ._errors import REFUSED_STATUS, JobError
from ._kept import KeptJob
from ._notebook import FirstStage, has_last_cell_failed
from ._peer import Peer, ResponseStream
from ._settings import job_locations

#: The locations of the jobs that this interpreter has started, however their blocks have ended.
_started: set[str] = set()
_sessions: "weakref.WeakSet[Session]" = weakref.WeakSet()


class Session:
    def __init__(self, is_positional: bool, is_verbose: bool = False) -> None:
        """`is_positional` is set for `start`, whose stages are identified by their order."""
        if _task.is_worker:
            raise JobError(
                "a task cannot start a job; if it imports the script, guard the script with `if __name__ == ...`"
            )
        _process.open_standard_streams()
        _process.set_exit_statuses()
        watch_script()
        self.is_positional = is_positional
        self._is_verbose = is_verbose
        self._is_lazy = _process.is_interactive() and not is_positional
        self._locations = job_locations()
        if self._locations & _started and not self._is_lazy:
            entry = "standin.start()" if is_positional else "standin.Job()"
            raise JobError(
                f"this interpreter has already started the job, and a second `{'start' if is_positional else 'Job'}` "
                f"would give the stored results of its stages to other ones. Use one `with {entry} as job` block for "
                "all stages, and pass `job` to the code that needs it. To resume the job, run the script again, or "
                "restart the notebook's kernel",
                REFUSED_STATUS,
            )
        self._mutex = threading.RLock()
        self._peer: Peer | None = None
        self._kept: KeptJob | None = None
        self._first_stage: FirstStage | None = None
        #: The variables that the user has set to resume this job. In a kernel, they would apply to all later ones.
        self._resume_variables: list[str] = []
        self._is_closed = False
        #: The stages of the current run that are not complete, by their names, and the requests that are not closed.
        self._incomplete: list[str] = []
        self._streams: weakref.WeakSet[ResponseStream] = weakref.WeakSet()
        # An interactive session has no script, so its first stage tells its jobs apart.
        if self._is_lazy:
            _sessions.add(self)
        else:
            self._start()

    def _start(self) -> Peer:
        keep = None if self.is_positional else self._first_stage.key if self._first_stage else "\n"
        self._peer = Peer(keep, is_restart=self._peer is not None, is_verbose=self._is_verbose)
        atexit.unregister(self._close_at_exit)
        atexit.register(self._close_at_exit)
        self._incomplete = []
        if self._peer.directory:
            self._kept = KeptJob(self._peer.directory)
            if self._first_stage:
                self._first_stage.record(self._peer.directory)
                self._resume_variables = [name for name in ("STANDIN_RESUME", "STANDIN_REDO") if name in os.environ]
        else:
            _started.update(self._locations)
        return self._peer

    def _is_idle(self) -> bool:
        return self.is_open() and all(it.is_closed for it in self._streams)

    @staticmethod
    def _vacate(directory: Path) -> None:
        """The user has opened a job again, so the earlier one ends. The new one continues it, unless it is complete."""
        for session in list(_sessions):
            if session._kept and session._peer and Path(session._peer.directory) == directory and session._is_idle():
                kept, session._kept = session._kept, None
                session.close(has_succeeded=False)
                kept.hand_over()

    def peer(self, stage: str = "", input_keys: Iterable[str] = ()) -> Peer:
        """The peer for a stage with this name and these inputs, or for another call."""
        with self._mutex:
            if self._peer is None:
                if self._is_closed:
                    raise JobError("the job has ended in this process; make all calls inside its `with` block")
                self._first_stage = FirstStage(stage, input_keys)
                self._first_stage.choose_job(self._vacate)
                return self._start()
            # Only a new run reuses results, so the repetition of an interrupted cell begins one.
            is_repeated = self._is_lazy and self._peer.is_alone and stage in self._incomplete
            if is_repeated and self._is_idle():
                self._peer.close()
                if self._kept:
                    self._kept.release()
                return self._start()
            self._peer.check()
            return self._peer

    def note_start(self, stage: str, responses: ResponseStream) -> None:
        self._incomplete.append(stage)
        self._streams.add(responses)
        if self._kept:
            self._kept.note_start(stage)

    def note_success(self, stage: str) -> None:
        self._incomplete.remove(stage)
        if self._kept and stage not in self._incomplete:
            self._kept.note_success(stage)

    def is_open(self) -> bool:
        return self._peer is not None and not self._peer.is_closing()

    def close(self, has_succeeded: bool) -> None:
        self._is_closed = True
        while has_succeeded and self._resume_variables:
            os.environ.pop(self._resume_variables.pop(), None)
        try:
            if self._peer:
                self._peer.close()
        finally:
            if kept := self._kept:
                self._kept = None
                kept.end(has_succeeded)
            atexit.unregister(self._close_at_exit)

    def _close_at_exit(self) -> None:
        self.close(not (has_crashed() or has_last_cell_failed() or (self._peer and self._peer.signals.received)))
