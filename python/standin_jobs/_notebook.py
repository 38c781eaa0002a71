"""Which kept job a notebook or another interactive session continues, and what counts as its failure.

It has no script whose name could identify a job, so the first stage does. A success deletes the job, so a stage with
the same name but mostly other inputs, such as a trial or another search, must get a job of its own.
"""

import contextlib
import fcntl
import hashlib
import heapq
import itertools
import json
import os
import sys
import tempfile
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path

from . import _process

_RECORD = "standin-map/first-stage.json"
_SAMPLE_SIZE = 256


@dataclass
class EarlierJob:
    directory: Path
    key: str
    #: The lowest hashes of its first stage's inputs.
    sample: list[str]

    def is_in_use(self) -> bool:
        with contextlib.suppress(FileNotFoundError), (self.directory / "standin-map/script").open("rb") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except OSError:
                return True
        return False


def _parent() -> Path:
    """As `default_parent` in `kept.rs`."""
    for name, below in (("XDG_STATE_HOME", "standin"), ("HOME", ".local/state/standin")):
        if (path := Path(os.environ.get(name, ""), below)).is_absolute() and path.is_dir():
            return path
    return Path(tempfile.gettempdir())


class FirstStage:
    def __init__(self, name: str, input_keys: Iterable[str]) -> None:
        self._name = f"{_process.notebook_name()}\n{name}"
        self._directory = os.getcwd()
        self._hashes = {hashlib.sha256(key.encode(errors="surrogatepass")).hexdigest()[:16] for key in input_keys}
        self.key = ""

    def _earlier_jobs(self) -> list[EarlierJob]:
        jobs = []
        for path in _parent().glob(f"python-*/{_RECORD}"):
            with contextlib.suppress(OSError, ValueError, KeyError, TypeError):
                record = json.loads(path.read_text())
                if (record["name"], record["directory"]) == (self._name, self._directory):
                    jobs.append(EarlierJob(path.parents[1], str(record["key"]), list(map(str, record["sample"]))))
        return jobs

    def choose_job(self, vacate: Callable[[Path], None]) -> None:
        """Sets `key`. `vacate` may close a job of this interpreter that is still open in a directory."""
        jobs = self._earlier_jobs()
        for job in sorted(jobs, key=lambda job: (-len(self._hashes.intersection(job.sample)), job.key)):
            if len(set(job.sample) - self._hashes) <= max(1, len(job.sample) // 2):
                vacate(job.directory)
                if not job.is_in_use():
                    self.key = job.key
                    return
        if unused := [job.directory.name for job in jobs if not job.is_in_use()]:
            _process.report(f"standin: this is a new job, because the kept job {unused[0]} has had other inputs")
        keys = (f"{self._name}\n{number}" for number in itertools.count())
        self.key = next(key for key in keys if all(key != job.key for job in jobs))

    def record(self, directory: str) -> None:
        sample = heapq.nsmallest(_SAMPLE_SIZE, self._hashes)
        record = {"name": self._name, "directory": self._directory, "key": self.key, "sample": sample}
        Path(directory, _RECORD).write_text(json.dumps(record))


def last_error() -> object:
    """The last exception that has ended a cell or a statement at the prompt."""
    return getattr(sys, "last_value", None)


def after_this_cell(then: Callable[[bool], None]) -> None:
    """Passes whether the cell has succeeded. Without IPython there are no cells, so that happens immediately."""
    shell = getattr(sys.modules.get("IPython"), "get_ipython", lambda: None)()
    if shell is None:
        then(True)
        return

    def on_end(result: object) -> None:
        shell.events.unregister("post_run_cell", on_end)
        then(bool(getattr(result, "success", False)))

    shell.events.register("post_run_cell", on_end)
