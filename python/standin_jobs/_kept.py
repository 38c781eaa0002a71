"""The directory of a job without settings. It outlasts the script unless that has succeeded.

An error after the `with` block must not cost the results, so the directory is deleted only when the script exits or
the cell ends. `directory.rs` is the other end.
"""

import atexit
import contextlib
import fcntl
import os
import shutil
import sys
from pathlib import Path

from . import _process
from ._ending import has_crashed, watch_exit
from ._ledger import short_hash
from ._notebook import after_this_cell

LOCK = "standin-map/script"
#: It is written whenever the job is opened.
COMMAND_LINE = "standin-map/command-line"
#: A script that runs more jobs in a row deletes the oldest ones early.
_MAX_HELD = 16
_held: list["KeptJob"] = []


class KeptJob:
    def __init__(self, directory: str) -> None:
        """The peer must be running, so that no other one can take the directory meanwhile."""
        self.directory = Path(directory)
        self._owner = os.getpid()
        #: Exists once a stage has started, and has a file for the name of each one that is not complete.
        self._stages = self.directory / "standin-map/stages"
        self.acquire()

    def acquire(self) -> None:
        self._lock = (self.directory / LOCK).open("wb")
        fcntl.flock(self._lock, fcntl.LOCK_EX)
        name = _process.notebook_name() if _process.is_notebook() else " ".join(sys.argv)
        (self.directory / COMMAND_LINE).write_bytes(os.fsencode(name or "python"))

    def release(self) -> None:
        self._lock.close()

    def note_start(self, stage: str) -> None:
        self._stages.mkdir(exist_ok=True)
        (self._stages / short_hash(stage)).touch()

    def note_success(self, stage: str) -> None:
        (self._stages / short_hash(stage)).unlink(missing_ok=True)

    def has_incomplete_stage(self) -> bool:
        return any(self._stages.glob("*"))

    def has_finished(self) -> bool | None:
        """Whether all tasks had succeeded when the job finished. `None` if it has not finished."""
        with contextlib.suppress(OSError):
            return {"finished": True, "incomplete": False}.get((self.directory / "standin-outcome").read_text().strip())
        return None

    def end(self, has_succeeded: bool, is_continued: bool = False) -> None:
        """The peer has stopped. `is_continued` says that another job is about to select its directory."""
        if os.getpid() != self._owner or self._lock.closed:
            return
        if not self._stages.exists():
            self.delete()
        elif is_continued:
            (self.settle if has_succeeded else self.release)()
        elif not has_succeeded:
            self.keep()
        else:
            _held.append(self)
            if len(_held) > _MAX_HELD:
                _held.pop(0).settle()
            if _process.is_interactive():
                after_this_cell(_end_held)
            else:
                watch_exit()

    def settle(self) -> None:
        """The user has received the results."""
        self.delete()

    def keep(self) -> None:
        self.release()
        _process.report(
            f"standin: the finished work is kept in {self.directory}, and the next run continues with it. To start "
            f"again instead, run: standin jobs delete --unfinished {self.directory.name}"
        )

    def delete(self) -> None:
        """Moves the directory first, so that an interruption leaves no half of a job under its name."""
        trash = self.directory.with_name(f".standin-scratch-{self._owner}-{self.directory.name}")
        with contextlib.suppress(OSError):
            self.directory.rename(trash)
        self.release()
        shutil.rmtree(trash, ignore_errors=True)


def _end_held(has_succeeded: bool) -> None:
    while _held:
        if (job := _held.pop(0))._owner == os.getpid():
            (job.settle if has_succeeded else job.keep)()


atexit.register(lambda: _end_held(not has_crashed()))
