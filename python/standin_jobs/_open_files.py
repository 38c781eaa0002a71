"""The files that a worker's tasks keep open for writing.

A worker may be killed at any time, so what a task has written must leave its buffers before its result counts.
"""

import _io
import _thread
import contextlib
import fcntl
import gc
import os
import stat
import time
import weakref
from collections.abc import Container
from typing import Any

_IS_LINUX = os.path.isdir("/proc/self/fd")
_DESCRIPTORS = "/proc/self/fd" if _IS_LINUX else "/dev/fd"
#: Between tasks that are shorter than this, only the number of descriptors is compared.
_CHECK_SECONDS = 0.005


def _written_descriptors() -> dict[int, int]:
    """The inode of each regular file that is open for writing, apart from the standard streams."""
    found = {}
    for descriptor in map(int, os.listdir(_DESCRIPTORS)):
        with contextlib.suppress(OSError):
            file, mode = os.fstat(descriptor), fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE
            if descriptor > 2 and stat.S_ISREG(file.st_mode) and mode != os.O_RDONLY:
                found[descriptor] = file.st_ino
    return found


def _refers_to(stream: object, others: Container[int]) -> bool:
    members = gc.get_referents(stream)
    members += [value for member in members if type(member) is dict for value in list(member.values())]
    return any(id(member) in others for member in members)


def _streams_of(descriptors: dict[int, int]) -> list[Any]:
    """The files with these descriptors, and the streams that write to them. It calls no method of a library's."""
    # `io.IOBase` is an abstract class, whose check is much slower.
    streams = [it for it in gc.get_objects() if issubclass(type(it), _io._IOBase)] if descriptors else []
    found = {id(it): it for it in streams if type(it) is _io.FileIO and not it.closed and it.fileno() in descriptors}
    while wrappers := {id(it): it for it in streams if id(it) not in found and _refers_to(it, found)}:
        found |= wrappers
    return [stream for stream in found.values() if not _is_closed(stream)]


class OpenFiles:
    """Searches the heap for streams only after the descriptors have changed."""

    def __init__(self) -> None:
        #: A fork has copies of the buffers, and must not write them too.
        self._process = os.getpid()
        self._count, self._next_check = 0, 0.0
        #: Without it, no files are found.
        self._is_listable = os.path.isdir(_DESCRIPTORS)
        self._descriptors: dict[int, int] = {}
        self._streams: list[weakref.ref[Any]] = []

    def streams(self) -> list[Any]:
        """While the caller holds them, the garbage collector cannot close a file before the buffers above it."""
        if not self._is_listable:
            return []
        # From Linux 6.2, the size of that directory is the number of its entries.
        count = (_IS_LINUX and os.stat(_DESCRIPTORS).st_size) or len(os.listdir(_DESCRIPTORS))
        streams = [stream for known in self._streams if (stream := known()) is not None and not _is_closed(stream)]
        has_closed = len(streams) < len(self._streams)
        if has_closed or count != self._count or time.monotonic() >= self._next_check:
            descriptors = _written_descriptors()
            if has_closed or descriptors != self._descriptors:
                streams = _streams_of(descriptors)
            self._next_check = time.monotonic() + _CHECK_SECONDS
            self._count, self._descriptors, self._streams = count, descriptors, list(map(weakref.ref, streams))
        return streams

    def flush(self) -> None:
        """Does nothing beside other threads, because a flush corrupts a stream that one of them is writing to."""
        if _thread._count() == 0 and os.getpid() == self._process:
            for stream in self.streams():
                stream.flush()


def _is_closed(stream: Any) -> bool:
    try:
        return bool(stream.closed)
    except (ValueError, AttributeError):
        # It has been detached from its buffer, or its constructor has failed.
        return True
