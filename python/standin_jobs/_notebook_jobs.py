"""The directories of an interactive session's jobs, which have no script and no arguments to identify them.

Two rules take the place of that identity:

- A stage runs in the directory that has the most work for it, if any has.
- A success deletes only the work that it has used. A directory with other work is *set aside* for a week. Its used
  results must not return, so a stage runs there only for the sake of that other work, and resumes no used version.
"""

import contextlib
import fcntl
import functools
import json
import os
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from . import _process
from ._kept import COMMAND_LINE, LOCK, KeptJob
from ._ledger import Ledger, LedgerEntry

_RECORD = "standin-map/notebook.json"
#: The first exists until the directory is opened again, and the second as long as the directory.
_SET_ASIDE = "standin-map/set-aside"
_HAS_USED_RESULTS = "standin-map/has-used-results"
_SET_ASIDE_SECONDS = 7 * 24 * 3600


class NotebookJob(KeptJob):
    def __init__(self, directory: str, key: str) -> None:
        """`key` is the text from which the peer has derived the directory."""
        super().__init__(directory)
        self.key = key
        self.ledger = Ledger(self.directory)
        #: The stages that this session has completed here.
        self.used: list[LedgerEntry] = []
        (self.directory / _RECORD).write_text(json.dumps({"place": _place(), "key": key}))
        (self.directory / _SET_ASIDE).unlink(missing_ok=True)

    def match(self, stage: LedgerEntry) -> "Match":
        return EarlierJob(self.directory, self.key).match(stage)

    def has_delivered_last(self, stage: LedgerEntry) -> bool:
        """Whether a resume would continue with used results. A later version may have run in another directory."""
        if not self.has_used_results():
            return False
        work = (it for it in _read_work(self.directory, stage.name) if it.unused or it.entry.is_delivered)
        entries = (it.entry for it in work if it.entry.parameters == stage.parameters)
        last = max(entries, key=lambda entry: entry.started, default=None)
        return last is not None and last.is_delivered

    def has_used_results(self) -> bool:
        return (self.directory / _HAS_USED_RESULTS).exists()

    def settle(self) -> None:
        try:
            remaining = self.ledger.note_used(self.used)
            for mark in (_HAS_USED_RESULTS, _SET_ASIDE):
                (self.directory / mark).touch()
        except OSError:
            self.keep()
            return
        if not remaining:
            self.delete()
            return
        self.release()
        _process.report(
            f"standin: this job has not used some earlier work of {', '.join(remaining)}, which is kept for a week. "
            f"To delete it now, run: standin jobs delete --unfinished {self.directory.name}"
        )


def _place() -> list[str]:
    return [_process.identity()[0], os.getcwd()]


def _parent() -> Path:
    """As `default_parent` in `kept.rs`, which cannot be asked before a peer has started."""
    for name, below in (("XDG_STATE_HOME", "standin"), ("HOME", ".local/state/standin")):
        if (path := Path(os.environ.get(name, ""), below)).is_absolute() and path.is_dir():
            return path
    return Path(tempfile.gettempdir())


class StoredWork(NamedTuple):
    entry: LedgerEntry
    is_complete: bool
    unused: set[str]


class Match(NamedTuple):
    """How well a directory suits a stage. The default means that it has nothing for it."""

    #: The number of inputs that have work of the same version. A resume continues the latest version instead.
    exact: int = 0
    has_same_parameters: bool = False
    started: float = 0


def _read_work(directory: Path, name: str) -> list[StoredWork]:
    with contextlib.suppress(OSError):
        return [StoredWork(entry, entry.is_complete(), entry.unused()) for entry in Ledger(directory).entries(name)]
    return []


@functools.lru_cache(maxsize=32)
def _read_idle_work(directory: Path, name: str, _opened: int) -> list[StoredWork]:
    """A loop may start thousands of stages beside one kept job."""
    return _read_work(directory, name)


@dataclass
class EarlierJob:
    directory: Path
    key: str

    def is_in_use(self) -> bool:
        with contextlib.suppress(FileNotFoundError), (self.directory / LOCK).open("rb") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except OSError:
                return True
        return False

    def is_set_aside(self) -> bool:
        return (self.directory / _SET_ASIDE).exists()

    def work(self, name: str) -> list[StoredWork]:
        with contextlib.suppress(OSError):
            if not self.is_in_use():
                return _read_idle_work(self.directory, name, (self.directory / COMMAND_LINE).stat().st_mtime_ns)
        return _read_work(self.directory, name)

    def match(self, stage: LedgerEntry) -> Match:
        """A complete stage belongs to its cell, because another cell's success would take a seed or a split from it."""
        exact: set[str] = set()
        latest, inputs, is_set_aside = Match(), set(stage.inputs), self.is_set_aside()
        work = self.work(stage.name)
        delivered = (it.entry for it in work if it.entry.is_delivered and it.entry.parameters == stage.parameters)
        undelivered = inputs.difference(*(entry.inputs for entry in delivered))
        for entry, is_complete, unused in (it for it in work if not it.entry.is_delivered):
            if entry.version == stage.version and (entry.cell == stage.cell or not is_complete):
                common = unused & inputs
                exact |= common
            elif entry.cell != stage.cell:
                continue
            elif stage.has_resumed_run or (stage.resumes and not is_set_aside):
                # If the latest version has no work, an older one must not take its place.
                common = inputs.intersection(entry.inputs)
            elif stage.resumes or entry.parameters == stage.parameters:
                common = unused & (undelivered if is_set_aside else inputs)
            else:
                # The end of a scope deletes its stages, so one with other parameters must not select their directory.
                common = set() if is_set_aside or stage.is_scope else unused & inputs
            if common:
                latest = max(latest, Match(0, entry.parameters == stage.parameters, entry.started))
        return latest._replace(exact=0 if stage.resumes else len(exact))


def earlier_jobs() -> Iterator[EarlierJob]:
    """Those of this working directory."""
    place = _place()
    for path in sorted(_parent().glob(f"python-*/{_RECORD}")):
        with contextlib.suppress(OSError, ValueError, KeyError, TypeError):
            record = json.loads(path.read_text())
            if record["place"] == place:
                yield EarlierJob(path.parents[1], str(record["key"]))


def best_key(stage: LedgerEntry, own: list[NotebookJob]) -> str | None:
    """The key of the directory that suits the stage best. The current one is the last in `own`, and wins a tie."""
    matches = [(job.match(stage), job.key) for job in earlier_jobs() if not job.is_in_use()]
    # A return would reuse the results that the user wants to compute again.
    left = [job for job in own[:-1] if all(entry.name != stage.name for entry in job.used)]
    if any(match > Match() for match, _ in matches) or left or (own and own[-1].has_used_results()):
        matches += [(job.match(stage), job.key) for job in [*left, *own[-1:]]]
    match, key = max(reversed(matches), key=lambda it: it[0], default=(Match(), None))
    return key if match > Match() else None


def report_new_job(stage: LedgerEntry) -> None:
    for job in earlier_jobs():
        if job.is_in_use():
            if job.match(stage).exact:
                _process.report(f"standin: this is a new job, because an open one is using the work of {stage.name}")
                return
        elif not job.is_set_aside() and (cells := {it.entry.cell for it in job.work(stage.name) if it.unused}):
            owner = "other inputs or parameters" if stage.cell in cells else "another cell"
            _process.report(
                f"standin: this is a new job. The kept work of {stage.name} belongs to {owner}; if you no longer "
                f"need it, run: standin jobs delete --unfinished {job.directory.name}"
            )
            return


def delete_expired_jobs() -> None:
    for path in _parent().glob(f"python-*/{_SET_ASIDE}"):
        with contextlib.suppress(OSError):
            directory = path.parents[1]
            if time.time() - path.stat().st_mtime > _SET_ASIDE_SECONDS and not EarlierJob(directory, "").is_in_use():
                KeptJob(str(directory)).delete()
