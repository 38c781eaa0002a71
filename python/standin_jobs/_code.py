"""Pickles the script's functions for its workers, where cloudpickle alone would change their behavior."""

import functools
import importlib
import pickle
import types
from collections.abc import Callable
from typing import Any

import cloudpickle

from ._definitions import CACHED_FUNCTION, global_generator_name, is_importable


def _rename(constant: object, file_name: str) -> object:
    if not isinstance(constant, types.CodeType):
        return constant
    nested = tuple(_rename(inner, file_name) for inner in constant.co_consts)
    return constant.replace(co_filename=file_name, co_consts=nested)


def _restore_file_name(data: bytes, file_name: str) -> object:
    return _rename(pickle.loads(data), file_name)


def _module_attribute(module: str, name: str) -> object:
    return getattr(importlib.import_module(module), name)


def _cached(function: Callable[..., object], parameters: dict[str, Any]) -> object:
    return functools.lru_cache(**parameters)(function)


def forget_loaded_classes() -> None:
    """cloudpickle would reuse a class of an earlier stage, with the attributes that tasks have added to it."""
    for table in ("_DYNAMIC_CLASS_TRACKER_BY_ID", "_DYNAMIC_CLASS_TRACKER_BY_CLASS"):
        getattr(cloudpickle.cloudpickle, table, {}).clear()


class CodePickler(cloudpickle.Pickler):  # type: ignore[misc]
    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, types.CodeType):
            # cloudpickle drops the file name, which tracebacks need.
            return _restore_file_name, (cloudpickle.dumps(value), value.co_filename)
        if isinstance(value, CACHED_FUNCTION) and not is_importable(value):
            return _cached, (value.__wrapped__, value.cache_parameters())
        if generator := global_generator_name(value):
            return _module_attribute, generator
        return super().reducer_override(value)
