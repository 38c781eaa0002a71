"""The peer of one `Job` or `start`, and what becomes of its directory."""

import atexit
import contextlib
import os
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from . import _process, _task
from ._ending import has_crashed, watch_script
from ._errors import REFUSED_STATUS, JobError
from ._kept import KeptJob
from ._ledger import LedgerEntry
from ._notebook import has_last_cell_failed
from ._peer import Peer, ResponseStream
from ._settings import job_locations
from ._stage_file import anonymous_file

#: The locations of the jobs that this interpreter has started, however their blocks have ended.
_started: set[str] = set()


@dataclass
class StagePlace:
    """Where a stage, a scope or a loop runs."""

    name: str
    peer: Peer
    #: Whether it takes the results of other code, whatever the peer's settings say.
    resumes: bool = False
    #: Only a notebook's job without settings has one, outside of scopes.
    entry: LedgerEntry | None = None
    #: The number of its cell, or 0 in a script.
    cell: int = 0
    resumed_run: int | None = None

    @property
    def reuse(self) -> dict[str, int | None]:
        """What the peer needs to know beside the computation."""
        return {"resumes": self.resumes, "resumed_run": self.resumed_run, "cell": self.cell}

    @property
    def marks(self) -> str | None:
        return self.entry.marks if self.entry else None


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
        self._locations = job_locations()
        self._peer: Peer | None = None
        self._kept: KeptJob | None = None
        #: The names of the current run's stages that are not complete.
        self._incomplete: list[str] = []
        self._open()

    def _open(self) -> None:
        if self._locations & _started:
            entry = "start" if self.is_positional else "Job"
            raise JobError(
                f"this interpreter has already started the job, and a second `{entry}` would give the stored results "
                f"of its stages to other ones. Use one `with standin.{entry}() as job` block for all stages, and pass "
                "`job` to the code that needs it. To resume the job, run the script again, or restart the notebook's "
                "kernel",
                REFUSED_STATUS,
            )
        if directory := self._start(None if self.is_positional else "\n", os.environ).directory:
            self._kept = KeptJob(directory)

    def _start(self, keep: str | None, variables: Mapping[str, str]) -> Peer:
        self._peer = Peer(keep, variables, self._is_verbose)
        atexit.unregister(self._close_at_exit)
        atexit.register(self._close_at_exit)
        self._incomplete = []
        if not self._peer.directory:
            _started.update(self._locations)
        return self._peer

    def peer(self) -> Peer:
        assert self._peer
        self._peer.check()
        return self._peer

    def call(self, call: object) -> None:
        """Makes a call that has neither data nor a result, and belongs to no step."""
        with anonymous_file() as file, contextlib.closing(self.peer().request(call, file)) as responses:
            list(responses)

    def revise(self, revision: int | None, send: Callable[[], object]) -> None:
        send()

    def place(
        self, name: str, computation: Mapping[str, Any], keys: Iterable[str] | None, is_in_scope: bool
    ) -> StagePlace:
        """`keys` are those of the stage's inputs. A scope or loop has none."""
        return StagePlace(name, self.peer())

    def note_start(self, stage: StagePlace, responses: ResponseStream) -> None:
        self._incomplete.append(stage.name)
        if self._kept:
            self._kept.note_start(stage.name)

    def note_success(self, stage: StagePlace) -> None:
        self._incomplete.remove(stage.name)
        if self._kept and stage.name not in self._incomplete:
            self._kept.note_success(stage.name)

    def is_open(self) -> bool:
        return self._peer is not None and not self._peer.is_closing()

    def close(self, has_succeeded: bool) -> None:
        try:
            if self._peer:
                self._peer.close()
        finally:
            self._end_kept(has_succeeded)
            atexit.unregister(self._close_at_exit)

    def _end_kept(self, has_succeeded: bool) -> None:
        kept, self._kept = self._kept, None
        if kept:
            has_finished = kept.has_finished()
            kept.end(has_succeeded and (not kept.has_incomplete_stage() if has_finished is None else has_finished))

    def _close_at_exit(self) -> None:
        self.close(not (has_crashed() or has_last_cell_failed() or (self._peer and self._peer.signals.received)))
