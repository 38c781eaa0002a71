"""The cells of a notebook or another interactive session. Without IPython, each statement is a cell."""

import os
import sys
import traceback
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from . import _process
from ._errors import JobError
from ._modules import ipython_shell

RESUME_VARIABLE = "STANDIN_RESUME"
RESUME_FROM_VARIABLE = "STANDIN_RESUME_FROM"
REDO_VARIABLE = "STANDIN_REDO"


def _execution() -> Any:
    """An object that stays the same while a cell runs."""
    if shell := ipython_shell():
        return shell.displayhook.exec_result
    frames = (frame for frame, _ in traceback.walk_stack(None) if frame.f_locals is vars(sys.modules["__main__"]))
    return next(frames, None)


def cell_name() -> str:
    """It outlasts edits and kernels. All cells share it, unless the frontend sends ids, as JupyterLab does."""
    return str(getattr(getattr(_execution(), "info", None), "cell_id", "") or _process.notebook_name())


_numbered: tuple[object, int] = (object(), 0)


def cell_number() -> int:
    """Counts the executions of cells that have asked for it, from 1."""
    global _numbered
    execution, number = _numbered
    if execution is not _execution():
        _numbered = _execution(), number + 1
    return _numbered[1]


@dataclass(eq=False)
class ReuseRequest:
    """The variables with which the user asks for a resume or a redo."""

    execution: object
    resumes: bool
    resumed_run: int | None
    redo: str | None


_request: ReuseRequest | None = None


def _unquoted(variable: str) -> str:
    return os.environ.get(variable, "").strip().strip("\"'")


def _take_resumed_run() -> int | None:
    text = _unquoted(RESUME_FROM_VARIABLE)
    if text and not (text.isdecimal() and len(text) < 20):
        raise JobError(f"{RESUME_FROM_VARIABLE} must be the number of a run, as a message gives it, not {text!r}")
    os.environ.pop(RESUME_FROM_VARIABLE, None)
    return int(text) if text else None


def reuse_request() -> ReuseRequest | None:
    """Takes the variables for the running cell. They would otherwise apply to all later edits in the kernel."""
    global _request
    resumed_run = _take_resumed_run()
    resumes = resumed_run is not None or _unquoted(RESUME_VARIABLE).lower() in ("true", "1", "yes", "on")
    if resumes or REDO_VARIABLE in os.environ:
        os.environ.pop(RESUME_VARIABLE, None)
        _request = ReuseRequest(_execution(), resumes, resumed_run, os.environ.pop(REDO_VARIABLE, None))
    elif _request and _request.execution is not _execution():
        _request = None
    return _request


def has_last_cell_failed() -> bool:
    return not getattr(ipython_shell(), "last_execution_succeeded", True)


def around_each_cell(then: Callable[[], object]) -> None:
    """Calls `then` after each cell, and before each cell once the extensions have prepared it."""
    shell = ipython_shell()
    if shell is None:
        return

    def before(_info: object) -> None:
        then()

    def after(_result: object) -> None:
        # The cell may have loaded an extension, whose callback must come first.
        shell.events.unregister("pre_run_cell", before)
        shell.events.register("pre_run_cell", before)
        then()

    shell.events.register("pre_run_cell", before)
    shell.events.register("post_run_cell", after)


def after_this_cell(then: Callable[[bool], None]) -> None:
    """Passes whether the cell has succeeded. Without IPython, that happens immediately."""
    shell = ipython_shell()
    if shell is None:
        then(True)
        return

    def on_end(result: object) -> None:
        shell.events.unregister("post_run_cell", on_end)
        then(bool(getattr(result, "success", False)))

    shell.events.register("post_run_cell", on_end)
