"""Tells an exit handler whether the script has succeeded. Python does not give it the exit status.

A script has succeeded if it has run to its end, or has called `sys.exit` or `exit` without an error. Any other end
counts as a failure, which only keeps its work.
"""

import builtins
import dis
import functools
import sys
import threading
import traceback
from collections.abc import Callable
from types import FrameType
from typing import Any, NoReturn

from ._process import is_interactive

exit = sys.exit
_exit_statuses: list[object] = []
#: The top level of the script. It keeps its last instruction after its end.
_script: list[FrameType] = []


def _recording(original: Callable[[Any], NoReturn]) -> Callable[..., NoReturn]:
    def record(code: Any = None) -> NoReturn:
        if threading.current_thread() is threading.main_thread():
            _exit_statuses[:] = [code]
        original(code)

    return record


# `pickle` must still find the original function, which the script may have imported.
sys.exit, exit.__module__ = functools.wraps(exit)(_recording(exit)), __name__


def watch_script() -> None:
    if _script or is_interactive():
        return
    innermost = sys._current_frames().get(threading.main_thread().ident or 0)
    frames = [frame for frame, _ in traceback.walk_stack(innermost) if frame.f_globals.get("__name__") == "__main__"]
    _script.extend(frames[-1:])
    for name in {"exit", "quit"} & vars(builtins).keys():
        setattr(builtins, name, _recording(getattr(builtins, name)))


def has_crashed() -> bool:
    if is_interactive():
        return False
    if _script and dis.opname[_script[0].f_code.co_code[_script[0].f_lasti]].startswith("RETURN_"):
        return False
    is_clean_exit = _exit_statuses in ([None], [0]) or not (_script or _exit_statuses)
    return hasattr(sys, "last_value") or not is_clean_exit
