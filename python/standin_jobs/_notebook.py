"""Which kept job a notebook or another interactive session continues, and what counts as its failure.

A success deletes the job, so a job must not be shared by different computations. The cell that starts the first stage
therefore takes the place of a script. Not every frontend identifies its cells, and a trial may use the same cell, so
the first stage's name and most of its inputs must be equal, too.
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
from typing import Any

from . import _process

_RECORD = "standin-map/first-stage.json"
_SAMPLE_SIZE = 256


@dataclass
class EarlierJob:
    directory: Path
    key: str
    cell: str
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


def _shell() -> Any:
    return getattr(sys.modules.get("IPython"), "get_ipython", lambda: None)()


def _cell_id() -> str:
    """It outlasts edits and kernels. It is empty unless the frontend sends it, as JupyterLab and VS Code do."""
    try:
        return str(_shell().displayhook.exec_result.info.cell_id or "")
    except AttributeError:
        return ""


class FirstStage:
    def __init__(self, name: str, input_keys: Iterable[str]) -> None:
        self._name = f"{_process.notebook_name()}\n{name}"
        self._directory, self._cell = os.getcwd(), _cell_id()
        self._hashes = {hashlib.sha256(key.encode(errors="surrogatepass")).hexdigest()[:16] for key in input_keys}
        self.key = ""

    def _earlier_jobs(self) -> list[EarlierJob]:
        jobs = []
        for path in _parent().glob(f"python-*/{_RECORD}"):
            with contextlib.suppress(OSError, ValueError, KeyError, TypeError):
                record = json.loads(path.read_text())
                if (record["name"], record["directory"]) == (self._name, self._directory):
                    sample = list(map(str, record["sample"]))
                    jobs.append(EarlierJob(path.parents[1], str(record["key"]), str(record["cell"]), sample))
        return jobs

    def choose_job(self, vacate: Callable[[Path], None]) -> None:
        """Sets `key`. `vacate` may close a job of this interpreter that is still open in a directory."""
        jobs = self._earlier_jobs()
        for job in sorted(jobs, key=lambda job: (-len(self._hashes.intersection(job.sample)), job.key)):
            missing = len(set(job.sample) - self._hashes)
            if job.cell == self._cell and (missing <= 1 or missing * 2 < len(job.sample)):
                vacate(job.directory)
                if not job.is_in_use():
                    self.key = job.key
                    return
        for job in [job for job in jobs if not job.is_in_use()][:1]:
            _process.report(
                "standin: this is a new job. A kept one with this first stage belongs to "
                f"{'other inputs' if job.cell == self._cell else 'another cell'}; if you no longer need it, run: "
                f"standin jobs delete --unfinished {job.directory.name}"
            )
        keys = (f"{self._name}\n{number}" for number in itertools.count())
        self.key = next(key for key in keys if all(key != job.key for job in jobs))

    def record(self, directory: str) -> None:
        sample = heapq.nsmallest(_SAMPLE_SIZE, self._hashes)
        record = {"name": self._name, "directory": self._directory, "cell": self._cell, "key": self.key}
        Path(directory, _RECORD).write_text(json.dumps(record | {"sample": sample}))


def has_last_cell_failed() -> bool:
    return not getattr(_shell(), "last_execution_succeeded", True)


def after_this_cell(then: Callable[[bool], None]) -> None:
    """Passes whether the cell has succeeded. Without IPython there are no cells, so that happens immediately."""
    shell = _shell()
    if shell is None:
        then(True)
        return

    def on_end(result: object) -> None:
        shell.events.unregister("post_run_cell", on_end)
        then(bool(getattr(result, "success", False)))

    shell.events.register("post_run_cell", on_end)
