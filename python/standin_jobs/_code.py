"""Pickles the script's functions for its workers, where cloudpickle alone would change their behavior."""

import contextlib
import functools
import hashlib
import pickle
import types
from collections.abc import Callable, Iterator
from typing import Any

import cloudpickle

from ._definitions import CACHED_FUNCTION, global_generator_name, is_importable, module_attribute


def _rename(constant: object, file_name: str) -> object:
    if not isinstance(constant, types.CodeType):
        return constant
    nested = tuple(_rename(inner, file_name) for inner in constant.co_consts)
    return constant.replace(co_filename=file_name, co_consts=nested)


def _restore_file_name(data: bytes, file_name: str) -> object:
    return _rename(pickle.loads(data), file_name)


def _cached(function: Callable[..., object], parameters: dict[str, Any]) -> object:
    return functools.lru_cache(**parameters)(function)


class _StatePickler(cloudpickle.Pickler):  # type: ignore[misc]
    def reducer_override(self, value: object) -> object:
        # The state of a function would include its global variables.
        if value is not int and isinstance(value, (type, types.FunctionType)):
            return int, (id(value),)
        return NotImplemented


def state_digest(value: object) -> object:
    """Differs from an earlier digest in this process if the value has changed, or if that cannot be determined."""
    digest = hashlib.sha256()
    output = types.SimpleNamespace(write=digest.update)
    try:
        _StatePickler(output, 5, lambda buffer: not memoryview(buffer).readonly).dump(value)
    except Exception:
        return object()
    return digest.digest()


@contextlib.contextmanager
def untracked_classes() -> Iterator[None]:
    """Makes cloudpickle forget the classes that it loads in this block.

    It would reuse one in the next stage, with the attributes that tasks have added. And if a result contained one by
    value, it would overwrite the attributes of the script's original.
    """
    by_id = getattr(cloudpickle.cloudpickle, "_DYNAMIC_CLASS_TRACKER_BY_ID", {})
    by_class = getattr(cloudpickle.cloudpickle, "_DYNAMIC_CLASS_TRACKER_BY_CLASS", {})
    known = set(by_id)
    try:
        yield
    finally:
        for identifier in set(by_id) - known:
            if (kind := by_id.pop(identifier, None)) is not None:
                by_class.pop(kind, None)


class CodePickler(cloudpickle.Pickler):  # type: ignore[misc]
    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, types.CodeType):
            # cloudpickle drops the file name, which tracebacks need.
            return _restore_file_name, (cloudpickle.dumps(value), value.co_filename)
        if isinstance(value, CACHED_FUNCTION) and not is_importable(value):
            return _cached, (value.__wrapped__, value.cache_parameters())
        if generator := global_generator_name(value):
            return module_attribute, generator
        return super().reducer_override(value)
