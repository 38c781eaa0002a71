"""Tells an exit handler whether the script has succeeded. Python does not give it the exit status.

A script has succeeded if it has run to its end, or has exited with the status 0 through `SystemExit`. Any other end
counts as a failure, which only keeps its work.
"""

import builtins
import dis
import functools
import sys
import threading
import traceback
from collections.abc import Callable
from types import CodeType, FrameType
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


def _names_system_exit(code: CodeType) -> bool:
    inner = (constant for constant in code.co_consts if isinstance(constant, CodeType))
    return "SystemExit" in code.co_names or any(map(_names_system_exit, inner))


def _trace_script(_frame: FrameType, event: str, details: Any) -> Any:
    if event == "exception" and isinstance(details[1], SystemExit):
        _exit_statuses[:] = [details[1].code]
    return _trace_script


def watch_exit() -> None:
    """Only a trace function sees `raise SystemExit(status)`. It slows the script, so call this after the job."""
    is_free = sys.gettrace() is None and threading.current_thread() is threading.main_thread()
    if is_free and _script and _names_system_exit(_script[0].f_code):
        _script[0].f_trace, _script[0].f_trace_lines = _trace_script, False
        sys.settrace(lambda *_: None)


def has_crashed() -> bool:
    if is_interactive():
        return False
    if _script and dis.opname[_script[0].f_code.co_code[_script[0].f_lasti]].startswith("RETURN_"):
        return False
    is_clean_exit = _exit_statuses in ([None], [0]) or not (_script or _exit_statuses)
    return hasattr(sys, "last_value") or not is_clean_exit
