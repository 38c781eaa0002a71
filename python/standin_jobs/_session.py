"""The peer of one `Job` or `start`: when it starts, when it starts again, and what becomes of its directory."""

import atexit
import threading
import weakref

from . import _process, _task
from ._ending import has_crashed, watch_script
from ._errors import REFUSED_STATUS, JobError
from ._kept import KeptJob
from ._peer import Peer, ResponseStream
from ._settings import job_locations

#: The locations of the jobs that this interpreter has started, however their blocks have ended.
_started: set[str] = set()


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
        self._first_stage = ""
        self._is_closed = False
        #: The stages of the current run that are not complete, by their names, and the requests that are not closed.
        self._incomplete: list[str] = []
        self._streams: weakref.WeakSet[ResponseStream] = weakref.WeakSet()
        # An interactive session has no script, so its first stage tells its jobs apart.
        if not self._is_lazy:
            self._start()

    def _start(self) -> Peer:
        keep = None if self.is_positional else f"{_process.notebook_name() * self._is_lazy}\n{self._first_stage}"
        self._peer = Peer(keep, is_restart=self._peer is not None, is_verbose=self._is_verbose)
        atexit.unregister(self._close_at_exit)
        atexit.register(self._close_at_exit)
        self._incomplete = []
        if self._peer.directory:
            self._kept = KeptJob(self._peer.directory)
        else:
            _started.update(self._locations)
        return self._peer

    def peer(self, stage: str = "") -> Peer:
        """The peer for a stage with this name, or for another call."""
        with self._mutex:
            if self._peer is None:
                if self._is_closed:
                    raise JobError("the job has ended in this process; make all calls inside its `with` block")
                self._first_stage = stage
                return self._start()
            # Only a new run reuses results, so the repetition of an interrupted cell begins one.
            is_repeated = self._is_lazy and self._peer.is_alone and stage in self._incomplete
            if is_repeated and not self._peer.is_closing() and all(it.is_closed for it in self._streams):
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
        try:
            if self._peer:
                self._peer.close()
        finally:
            if kept := self._kept:
                self._kept = None
                kept.end(has_succeeded)
            atexit.unregister(self._close_at_exit)

    def _close_at_exit(self) -> None:
        self.close(not has_crashed() and not (self._peer and self._peer.signals.received))
