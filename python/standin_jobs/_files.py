"""Finds the names of files in a value, so that a changed file repeats the tasks that have used it."""

import contextlib
import gc
import itertools
import os
from collections.abc import Iterator
from typing import Any

from ._arrays import is_library_type, is_numpy

#: The search ends after this many values in a row that name no file, because it is repeated for every task.
_MAX_MISSES = 100
_MAX_PATH_LENGTH = 4096
_END = object()


def _has_text(dtype: Any) -> bool:
    return dtype.kind in "OTU"


def _members(value: Any) -> Iterator[object]:
    if isinstance(value, dict):
        return itertools.chain.from_iterable(dict.items(value))
    if isinstance(value, (tuple, list, set, frozenset)):
        return iter(value)
    if is_numpy(value, "ndarray"):
        return iter(value.flat if _has_text(value.dtype) else ())
    if is_library_type(value, "pandas", "Series") or is_library_type(value, "pandas", "Index"):
        return iter(value if _has_text(value.dtype) else ())
    if is_library_type(value, "pandas", "DataFrame"):
        columns = [at for at, dtype in enumerate(value.dtypes) if _has_text(dtype)][:_MAX_MISSES]
        return itertools.chain.from_iterable(zip(*(value.iloc[:, at] for at in columns), strict=True))
    if callable(value):
        return iter(())
    with contextlib.suppress(AttributeError):
        if type(state := object.__getattribute__(value, "__dict__")) is dict:
            return iter(state.values())
    return iter(gc.get_referents(value) if hasattr(type(value), "__slots__") else ())


def file_names(value: object) -> list[bytes]:
    """The existing files that a value, its members or its attributes name."""
    if value is None or isinstance(value, (int, float)):
        return []
    found: dict[bytes, None] = {}
    stack: list[Iterator[object]] = [iter([value])]
    misses = 0
    while stack and misses < _MAX_MISSES:
        if (member := next(stack[-1], _END)) is _END:
            stack.pop()
            continue
        misses += 1
        if not isinstance(member, (str, os.PathLike)):
            stack.append(_members(member))
            continue
        with contextlib.suppress(TypeError, ValueError):
            path = os.fspath(member)
            if len(path) < _MAX_PATH_LENGTH and os.path.isfile(path) and (name := os.fsencode(path)) not in found:
                found[name], misses = None, 0
    return list(found)
