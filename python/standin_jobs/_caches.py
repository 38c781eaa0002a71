"""Keeps what a function of the script has cached in a worker, such as a model, from one stage to the next.

Every stage has its own copy of the script's variables. So this applies only to a function that can neither change one
of them nor return one, and that the script has not changed or cleared since.
"""

import dis
import functools
import hashlib
import logging
import marshal
import pathlib
import types
from collections.abc import Callable
from typing import Any

from ._captures import captures
from ._definitions import CACHED_FUNCTION, DEFINITION_TYPES, is_importable

_CONSTANTS = (type(None), bool, int, float, complex, str, bytes, pathlib.PosixPath)
#: In a worker, the newest function of each name, with its key.
_kept: dict[str, tuple[str, object]] = {}


class _CountingClear:
    def __init__(self, clear: Callable[[], None]) -> None:
        self._clear = clear
        self.calls = 0

    def __call__(self) -> None:
        self.calls += 1
        self._clear()


def _assigns_outside(code: types.CodeType) -> bool:
    steps = dis.get_instructions(code)
    return any(
        step.opname == "STORE_GLOBAL" or (step.opname == "STORE_DEREF" and step.argval in code.co_freevars)
        for step in steps
    ) or any(_assigns_outside(inner) for inner in code.co_consts if isinstance(inner, types.CodeType))


def _describe(value: Any, seen: list[object]) -> object:
    """Raises `TypeError` for anything that belongs to one stage."""
    if type(value) in _CONSTANTS or isinstance(value, types.ModuleType):
        return repr(value)
    if isinstance(value, logging.Logger):
        return "logger", value.name
    if type(value) is tuple:
        return [_describe(member, seen) for member in value]
    if isinstance(value, types.BuiltinFunctionType) and isinstance(value.__self__, types.ModuleType):
        return repr(value)
    if isinstance(value, DEFINITION_TYPES) and is_importable(value):
        return value.__module__, value.__qualname__
    if any(value is other for other in seen):
        return value.__qualname__
    seen.append(value)
    if isinstance(value, CACHED_FUNCTION):
        if not isinstance(value.cache_clear, _CountingClear):
            vars(value)["cache_clear"] = _CountingClear(value.cache_clear)
        return id(value), vars(value)["cache_clear"].calls, _describe(value.__wrapped__, seen)
    if not isinstance(value, types.FunctionType) or _assigns_outside(value.__code__) or vars(value):
        raise TypeError
    return marshal.dumps(value.__code__, 2), [(name, _describe(it, seen)) for name, it, *_ in captures(value)]


def reduce(function: Any) -> tuple[Any, ...] | None:
    try:
        key = hashlib.sha256(repr(_describe(function, [])).encode(errors="backslashreplace")).hexdigest()
    except (TypeError, ValueError):
        return None
    return _load, (function.__qualname__, key, function.__wrapped__, function.cache_parameters())


def _load(name: str, key: str, function: Callable[..., object], parameters: dict[str, Any]) -> object:
    if name not in _kept or _kept[name][0] != key:
        _kept[name] = key, functools.lru_cache(**parameters)(function)
    return _kept[name][1]


def clear() -> None:
    _kept.clear()
