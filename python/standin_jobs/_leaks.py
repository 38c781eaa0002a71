"""Tells a worker whether it should be replaced."""

import contextlib
import gc
import mmap
import os
import threading
import time

#: A worker leaks if its memory has doubled, and has grown by at least this many bytes.
_MIN_LEAK_BYTES = 300 << 20
_CHECK_SECONDS = 0.2
_MAX_STAGES = 1000


def _private_bytes() -> int:
    with contextlib.suppress(OSError), open("/proc/self/statm", "rb") as file:
        _, resident, shared, *_ = map(int, file.read().split())
        return (resident - shared) * mmap.PAGESIZE
    return 0


class LeakWatch:
    """What the first task of each stage has loaded is no leak, nor is one later step, as from a lazily loaded model."""

    def __init__(self) -> None:
        self._expected = self._largest_step = self._last = 0
        self._stages: set[str] = set()
        self._next_check = 0.0

    def has_leaked(self, stage: str) -> bool:
        is_first = stage not in self._stages and len(self._stages) < _MAX_STAGES
        if not is_first and time.monotonic() < self._next_check:
            return False
        self._next_check = time.monotonic() + _CHECK_SECONDS
        before, self._last = self._last, _private_bytes()
        if is_first:
            self._stages.add(stage)
            self._expected += max(0, self._last - before)
        else:
            self._largest_step = max(self._largest_step, self._last - before)
        limit = self._expected + self._largest_step + max(self._expected, _MIN_LEAK_BYTES)
        if self._last > limit:
            gc.collect()
            self._last = _private_bytes()
        return self._last > limit


def is_ordinary(error: BaseException) -> bool:
    """After an error of CUDA, every further use of the GPU in this process may fail."""
    is_cuda = any(isinstance(text, str) and "cuda" in text.lower() for text in error.args)
    return isinstance(error, Exception) and not isinstance(error, MemoryError) and not is_cuda


def has_left_work() -> bool:
    """Whether a failed task may still be running in a subprocess or a thread."""
    try:
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return sum(not thread.daemon for thread in threading.enumerate()) > 1
    return True
