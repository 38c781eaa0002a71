"""The peer of a `Job` in a notebook. It starts with the first stage, and again whenever a stage needs a new run."""

import json
import os
import threading
import weakref
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from . import _handles, _notebook_jobs
from ._errors import JobError
from ._ledger import LedgerEntry, input_hashes, short_hash
from ._notebook import REDO_VARIABLE, ReuseRequest, after_this_cell, cell_name, cell_number, reuse_request
from ._notebook_jobs import Match, NotebookJob
from ._peer import Peer, ResponseStream
from ._session import Session, StagePlace

_sessions: "weakref.WeakSet[InteractiveSession]" = weakref.WeakSet()


def _new_key() -> str:
    return os.urandom(16).hex()


class InteractiveSession(Session):
    def _open(self) -> None:
        self._mutex = threading.RLock()
        self._is_closed = False
        self._is_continued = False
        #: The directories that its stages have used. The current one is last.
        self._jobs: list[NotebookJob] = []
        #: The names whose last stage is not complete, in any run.
        self._unfinished: set[str] = set()
        self._streams: weakref.WeakSet[ResponseStream] = weakref.WeakSet()
        self._request: ReuseRequest | None = None
        self._revision: int | None = None
        #: Whether the cell of the last complete stage has succeeded. It is `None` while that cell runs.
        self._has_cell_succeeded: bool | None = True
        self._earlier_handles = _handles.created
        _sessions.add(self)

    def _is_idle(self) -> bool:
        return self.is_open() and all(it.is_closed for it in self._streams)

    def _begin_run(self, key: str, redo: str | None = None) -> None:
        """Starts the peer in the directory of this key. After an error, the next stage tries again."""
        variables = {name: value for name, value in os.environ.items() if not self._peer or name != REDO_VARIABLE}
        if self._peer:
            self._peer.close()
        if own := next((job for job in reversed(self._jobs) if job.key == key), None):
            own.release()
        self._peer = None
        directory = self._start(key, variables | ({REDO_VARIABLE: redo} if redo else {})).directory
        if own and str(own.directory) == directory:
            own.acquire()
            self._jobs.remove(own)
            self._jobs.append(own)
        elif directory:
            self._jobs.append(NotebookJob(directory, key))
        self._kept = self._jobs[-1] if self._jobs else None
        if self._revision is not None:
            self.call({"revise": self._revision})

    def revise(self, revision: int | None, send: Callable[[], object]) -> None:
        """Each later run gets it too. Before the first stage, it must not select a directory."""
        with self._mutex:
            if self._peer or self._is_closed:
                send()
            self._revision = revision

    def _current_key(self) -> str:
        return self._jobs[-1].key if self._jobs else _new_key()

    def peer(self) -> Peer:
        with self._mutex:
            if self._is_closed and not self._peer:
                raise JobError("the job has ended in this process; make all calls inside its `with` block")
            if not self._peer:
                self._begin_run(self._current_key())
            return super().peer()

    def _select_key(self, entry: LedgerEntry) -> str:
        if not self._jobs:
            _notebook_jobs.delete_expired_jobs()
            for session in list(_sessions):
                session._end_if_repeated(entry)
        # A handle is valid only in its own directory.
        elif _handles.created != self._earlier_handles:
            return self._current_key()
        if key := _notebook_jobs.best_key(entry, self._jobs):
            return key
        if not self._jobs:
            _notebook_jobs.report_new_job(entry)
        return _new_key() if self._jobs and self._jobs[-1].has_used_results() else self._current_key()

    def _end_if_repeated(self, entry: LedgerEntry) -> None:
        """A new job starts with a stage of this one, so the user has replaced it."""
        if self._is_idle() and any(job.match(entry) > Match() for job in self._jobs):
            self._is_continued = True
            self.close(has_succeeded=self._has_cell_succeeded is not False)

    def _select_run(self, name: str, entry: LedgerEntry | None, request: ReuseRequest | None) -> None:
        key = self._select_key(entry) if entry else self._current_key()
        has_moved = bool(self._jobs) and key != self._jobs[-1].key
        new_request = request if has_moved or request is not self._request else None
        # Only a new run reuses results, so the repetition of an interrupted cell begins one.
        if not self._peer or has_moved or new_request or name in self._incomplete:
            self._request = request
            self._begin_run(key, new_request.redo if new_request else None)

    def _entry(
        self, name: str, computation: Mapping[str, Any], keys: Iterable[str] | None, request: ReuseRequest | None
    ) -> LedgerEntry:
        parameters = json.dumps([computation["parameters"], self._revision], sort_keys=True)
        version = json.dumps([parameters, computation["references"], computation["code"]], sort_keys=True)
        return LedgerEntry(
            name,
            short_hash(parameters),
            short_hash(version),
            cell_name(),
            resumes=bool(request and request.resumes),
            inputs=list(input_hashes([name] if keys is None else keys)),
            is_scope=keys is None,
            has_resumed_run=bool(request and request.resumed_run is not None),
        )

    def place(
        self, name: str, computation: Mapping[str, Any], keys: Iterable[str] | None, is_in_scope: bool
    ) -> StagePlace:
        with self._mutex:
            request, entry = None if self._locations else reuse_request(), None
            resumes, resumed_run = (request.resumes, request.resumed_run) if request else (False, None)
            # Only its peer knows whether the job has a default directory.
            if (self._jobs or not self._peer) and not is_in_scope:
                entry = self._entry(name, computation, keys, request)
            if (self._peer.is_alone and self._is_idle()) if self._peer else not self._is_closed:
                self._select_run(name, entry, request)
            peer = self.peer()
            if entry and self._jobs:
                if resumes and resumed_run is None and self._jobs[-1].has_delivered_last(entry):
                    resumes = entry.resumes = False
                self._jobs[-1].ledger.add(entry)
            return StagePlace(name, peer, resumes, entry, cell=cell_number(), resumed_run=resumed_run)

    def note_start(self, stage: StagePlace, responses: ResponseStream) -> None:
        super().note_start(stage, responses)
        self._unfinished.add(stage.name)
        self._streams.add(responses)

    def note_success(self, stage: StagePlace) -> None:
        super().note_success(stage)
        if stage.name not in self._incomplete:
            self._unfinished.discard(stage.name)
        if stage.entry and self._jobs:
            stage.entry.note_complete()
            self._jobs[-1].used.append(stage.entry)
            if self._has_cell_succeeded is not None:
                self._has_cell_succeeded = None
                after_this_cell(self._note_cell_end)

    def _note_cell_end(self, has_succeeded: bool) -> None:
        self._has_cell_succeeded = has_succeeded

    def close(self, has_succeeded: bool) -> None:
        self._is_closed = True
        super().close(has_succeeded)

    def _end_kept(self, has_succeeded: bool) -> None:
        jobs, self._jobs, self._kept = self._jobs, [], None
        has_finished = jobs[-1].has_finished() if jobs else None
        is_complete = not self._unfinished if has_finished is None else has_finished
        for job in jobs:
            job.end(has_succeeded and is_complete, self._is_continued)
