"""Keeps this package's handlers from losing a SIGINT or SIGTERM during a fork, in both processes.

Python drops the signals that a new process receives before it runs, and ignores the exceptions that a handler raises in
a hook of `os.fork`. `multiprocessing` would then wait forever for a process that it has terminated.
"""

import _thread
import os
import signal
import threading
import time
import traceback
from collections.abc import Callable
from types import FrameType

STOP_SIGNALS = frozenset([signal.SIGINT, signal.SIGTERM])
_RESEND_DELAY = 0.01


class _ForkingThread(threading.local):
    #: The signals that are blocked only for this thread's current fork.
    blocked: frozenset[signal.Signals] = frozenset()


_forking = _ForkingThread()
_child_hooks: list[Callable[[], None]] = []


def on_fork(hook: Callable[[], None]) -> None:
    """Calls `hook` in every fork of this process, before the fork receives a stop signal."""
    _child_hooks.append(hook)


def postpone_if_forking(number: int, frame: FrameType | None) -> bool:
    """For a handler that raises an exception. If this returns true, the signal will arrive again."""
    hooks = (_block.__code__, _unblock.__code__)
    is_in_hook = frame and any(caller.f_code in hooks for caller, _ in traceback.walk_stack(frame))
    if not is_in_hook and number not in _forking.blocked:
        return False
    # `threading` takes locks, which the interrupted code may hold.
    _thread.start_new_thread(_resend, (number,))
    return True


def _resend(number: int) -> None:
    time.sleep(_RESEND_DELAY)
    os.kill(os.getpid(), number)


def _block() -> None:
    _forking.blocked = STOP_SIGNALS - signal.pthread_sigmask(signal.SIG_BLOCK, ())
    signal.pthread_sigmask(signal.SIG_BLOCK, _forking.blocked)


def _unblock() -> None:
    signal.pthread_sigmask(signal.SIG_UNBLOCK, _forking.blocked)
    _forking.blocked = frozenset()


def _prepare_child() -> None:
    for hook in _child_hooks:
        hook()
    is_interrupted = signal.SIGINT in _forking.blocked & signal.sigpending()
    if is_interrupted and signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        signal.signal(signal.SIGINT, signal.SIG_DFL)


# The exception of a script's own handler can abort one hook, so each process has two.
os.register_at_fork(before=_block, after_in_parent=_unblock, after_in_child=_prepare_child)
os.register_at_fork(after_in_parent=_unblock, after_in_child=_unblock)
