"""Pickles the script's functions for its workers, where cloudpickle alone would change their behavior."""

import contextlib
import dis
import functools
import itertools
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


def compares_identity(code: object) -> bool:
    """Whether this is code that uses `id`, or `is` with anything but a constant."""
    # The generated methods of a dataclass use both.
    if not isinstance(code, types.CodeType) or code.co_filename.endswith(("<string>", "dataclasses.py", "reprlib.py")):
        return False
    return any(map(compares_identity, code.co_consts)) or any(
        (step.opname == "IS_OP" and before.opname != "LOAD_CONST")
        or (step.opname == "LOAD_GLOBAL" and step.argval == "id")
        for before, step in itertools.pairwise(dis.get_instructions(code))
    )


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
