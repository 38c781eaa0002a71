"""Handles to stored values. The library cannot see those in a pickle, so the package lists them beside it.

The library finds a handle by serializing it. The package lists those that it has pickled into a stored value, a scope's
result or a loop's state. The handles of an input only guide placement, and are not part of its encoding.

A handle also has the script's definitions that its value names, so that a reader's worker gets them. It has a random
token that ends the value, so that a handle of another job cannot read a wrong one.
"""

import contextlib
import contextvars
import io
import types
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Generic, TypeVar

import cloudpickle

from ._definitions import DEFINITION_TYPES

T_co = TypeVar("T_co", covariant=True)

_pickled: contextvars.ContextVar["list[Stored[Any]] | None"] = contextvars.ContextVar("handles", default=None)
#: The number of handles that this process has created or received.
created = 0


class Stored(Generic[T_co]):
    """A small handle to a value that a task has stored in the cluster with `store`.

    Pass it on in results, inputs, variables and other stored values. A later task reads the value with `fetch`, and
    the script with `Job.fetch`. It is valid only in its own job, until that finishes.
    """

    __module__ = "standin_jobs"
    __slots__ = ("_definitions", "_location", "_nbytes", "_token")

    def __init__(self, location: bytes, token: bytes, nbytes: int, definitions: Mapping[str, Any], /) -> None:
        """Only `store` creates handles. Stored pickles contain these arguments."""
        global created
        created += 1
        self._location = location
        #: Random bytes that follow the value's pickle. Another job can have a different value at the same location.
        self._token = token
        self._nbytes = nbytes
        #: The script's classes and functions in the value. A worker gets only those that its stage refers to.
        self._definitions = definitions

    @property
    def nbytes(self) -> int:
        """The size of the stored value."""
        return self._nbytes

    def __reduce__(self) -> tuple[Any, ...]:
        if (found := _pickled.get()) is not None:
            found.append(self)
        return Stored, (self._location, self._token, self._nbytes, self._definitions)

    def __eq__(self, other: object) -> bool:
        return self._token == other._token if isinstance(other, Stored) else NotImplemented

    def __hash__(self) -> int:
        # Unlike the hash of bytes, this gives a set the same order in every process.
        return int.from_bytes(self._token[:7], "little")

    def __repr__(self) -> str:
        return f"<Stored: {self._nbytes:,} bytes>"


@contextlib.contextmanager
def pickled_handles() -> Iterator[list[Stored[Any]]]:
    """Collects the handles that this thread pickles within the block."""
    found: list[Stored[Any]] = []
    outer = _pickled.set(found)
    try:
        yield found
    finally:
        _pickled.reset(outer)


class _HandleFinder(cloudpickle.Pickler):  # type: ignore[misc]
    def __init__(self) -> None:
        super().__init__(io.BytesIO(), protocol=5, buffer_callback=lambda _: None)
        self.found: list[Stored[Any]] = []

    def persistent_id(self, value: object) -> object:
        if type(value) is Stored:
            self.found.append(value)
        return 0 if isinstance(value, (Stored, types.ModuleType, *DEFINITION_TYPES)) else None


def handles_in(value: object) -> list[Stored[Any]]:
    """The handles in a value's data, without those in the variables of its functions and classes."""
    finder = _HandleFinder()
    finder.dump(value)
    return finder.found


def locations(handles: Iterable[Stored[Any]]) -> bytes:
    """The form in which the peer takes a list of handles."""
    return b"".join(handle._location for handle in handles)


def to_fetch(handles: object) -> list[Stored[Any]]:
    """Checks the argument of `fetch`."""
    wanted: list[Any] = list(handles) if isinstance(handles, Iterable) else [handles]
    for handle in wanted:
        if not isinstance(handle, Stored):
            raise TypeError(f"`fetch` takes a handle from `store`, or a list of handles, not {type(handle).__name__}")
    return wanted
