"""The directory of a job without settings. It outlasts the script unless that has succeeded.

An error after the `with` block must not cost the results, so the directory is deleted only when the script exits or
the cell ends. `directory.rs` is the other end.
"""

import atexit
import contextlib
import fcntl
import hashlib
import os
import shutil
import sys
from pathlib import Path

from . import _process
from ._ending import has_crashed, watch_exit
from ._notebook import after_this_cell

#: A script that runs more jobs in a row deletes the oldest ones early.
_MAX_HELD = 16
_held: list["KeptJob"] = []


class KeptJob:
    def __init__(self, directory: str) -> None:
        """The peer must be running, so that no other one can take the directory meanwhile."""
        self._directory = Path(directory)
        self._owner = os.getpid()
        work = self._directory / "standin-map"
        #: Exists once a stage has started, and has a file for the name of each one that is not complete.
        self._stages = work / "stages"
        self._lock = (work / "script").open("wb")
        fcntl.flock(self._lock, fcntl.LOCK_EX)
        name = _process.notebook_name() if _process.is_notebook() else " ".join(sys.argv)
        (work / "command-line").write_bytes(os.fsencode(name or "python"))

    def _mark(self, stage: str) -> Path:
        return self._stages / hashlib.sha256(stage.encode(errors="surrogatepass")).hexdigest()[:16]

    def note_start(self, stage: str) -> None:
        self._stages.mkdir(exist_ok=True)
        self._mark(stage).touch()

    def note_success(self, stage: str) -> None:
        self._mark(stage).unlink(missing_ok=True)

    def _is_complete(self) -> bool:
        with contextlib.suppress(OSError):
            if (outcome := (self._directory / "standin-outcome").read_text().strip()) in ("finished", "incomplete"):
                return outcome == "finished"
        return not any(self._stages.iterdir())

    def end(self, has_succeeded: bool) -> None:
        """The peer has stopped. A job that is not complete is left for the next `Job()`."""
        if os.getpid() != self._owner or self._lock.closed:
            return
        if not self._stages.exists():
            self._delete()
        elif not (has_succeeded and self._is_complete()):
            self._keep()
        else:
            _held.append(self)
            if len(_held) > _MAX_HELD:
                _held.pop(0)._delete()
            if _process.is_interactive():
                after_this_cell(_end_held)
            else:
                watch_exit()

    def hand_over(self) -> None:
        """The peer has stopped, and another job is about to use the directory."""
        if not self._stages.exists() or self._is_complete():
            self._delete()
        self.release()

    def release(self) -> None:
        self._lock.close()

    def _keep(self) -> None:
        self.release()
        _process.report(
            f"standin: the finished work is kept in {self._directory}, and the next run continues with it. To start "
            f"again instead, run: standin jobs delete --unfinished {self._directory.name}"
        )

    def _delete(self) -> None:
        """Moves the directory first, so that an interruption leaves no half of a job under its name."""
        trash = self._directory.with_name(f".standin-scratch-{self._owner}-{self._directory.name}")
        with contextlib.suppress(OSError):
            self._directory.rename(trash)
        self.release()
        shutil.rmtree(trash, ignore_errors=True)


def _end_held(has_succeeded: bool) -> None:
    while _held:
        if (job := _held.pop(0))._owner == os.getpid():
            (job._delete if has_succeeded else job._keep)()


atexit.register(lambda: _end_held(not has_crashed()))
