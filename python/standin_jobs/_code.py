"""Pickles the script's functions for its workers, where cloudpickle alone would change their behavior."""

import contextlib
import dis
import enum
import functools
import itertools
import pickle
import sys
import types
from collections.abc import Callable, Iterator
from typing import Any

import cloudpickle

from ._arrays import compact_arrow_array, is_library_type
from ._definitions import CACHED_FUNCTION, global_generator_name, is_importable, loaded_classes, module_attribute

_DISPATCHER_CODE = functools.singledispatch(id).__code__  # type: ignore[attr-defined]


def _rename(constant: object, file_name: str) -> object:
    if not isinstance(constant, types.CodeType):
        return constant
    nested = tuple(_rename(inner, file_name) for inner in constant.co_consts)
    return constant.replace(co_filename=file_name, co_consts=nested)


def _restore_file_name(data: bytes, file_name: str) -> object:
    return _rename(pickle.loads(data), file_name)


def _cached(function: Callable[..., object], parameters: dict[str, Any]) -> object:
    return functools.lru_cache(**parameters)(function)


def _register(dispatcher: Any, registry: dict[type, object]) -> None:
    for kind, function in registry.items():
        dispatcher.register(kind, function)


def _plain_attributes(member: enum.Enum) -> dict[str, object]:
    """Leaves out those of `enum` itself, such as `_value_`."""
    return {name: value for name, value in vars(member).items() if not name[0] == name[-1] == "_"}


def _set_enum_state(kind: type[enum.Enum], saved: tuple[Callable[..., None], object, dict[str, Any]]) -> None:
    set_state, state, members = saved
    set_state(kind, state)
    for name, attributes in members.items():
        vars(kind[name]).update(attributes)


def _with_aliases(kind: Any, reduced: tuple[Any, ...]) -> tuple[Any, ...]:
    """cloudpickle iterates over an enum, which skips its aliases and its named combinations of flags."""
    make, arguments, (attributes, slots), *rest = reduced
    members = {name: member.value for name, member in kind.__members__.items()}
    attributes = {name: value for name, value in attributes.items() if name not in members}
    return make, (*arguments[:3], members, *arguments[4:]), (attributes, slots), *rest


def writes_to_file(value: Any) -> bool:
    numpy = sys.modules.get("numpy")
    while type(value) in (getattr(numpy, "ndarray", None), getattr(numpy, "memmap", None)):
        if getattr(value, "mode", None) in ("r+", "w+"):
            return True
        value = value.base
    return False


def _read_only_array(make: Callable[..., Any], arguments: tuple[object, ...], state: object = None) -> object:
    array = make(*arguments)
    if state is not None:
        array.__setstate__(state)
    array.flags.writeable = False
    return array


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


def uses_name(code: object, name: str) -> bool:
    if not isinstance(code, types.CodeType):
        return False
    return name in code.co_names or any(uses_name(inner, name) for inner in code.co_consts)


@contextlib.contextmanager
def untracked_classes() -> Iterator[None]:
    """Makes cloudpickle forget the classes that it loads in this block, and adds them to `loaded_classes`.

    It would reuse one in the next stage, with the attributes that tasks have added.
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
                loaded_classes.add(kind)


class ClosurePickler(cloudpickle.Pickler):  # type: ignore[misc]
    """Closures that share a variable still share it when they are read. cloudpickle gives each one its own."""

    @functools.cached_property
    def _cells(self) -> dict[int, tuple[types.CellType, types.CellType]]:
        """Each original cell, which must keep its id, and the empty one that replaces it."""
        return {}

    def reducer_override(self, value: Any) -> Any:
        if is_library_type(value, "pyarrow", "Array"):
            return compact_arrow_array(value).__reduce_ex__(5)
        reduced = super().reducer_override(value)
        if isinstance(value, enum.EnumMeta) and reduced is not NotImplemented:
            return _with_aliases(value, reduced)
        if reduced is NotImplemented or not isinstance(value, types.FunctionType) or not value.__closure__:
            return reduced
        make, (*arguments, _), *rest = reduced
        closure = tuple(self._cells.setdefault(id(it), (it, types.CellType()))[1] for it in value.__closure__)
        return make, (*arguments, closure), *rest


class CodePickler(ClosurePickler):
    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, types.CodeType):
            # cloudpickle drops the file name, which tracebacks need.
            return _restore_file_name, (cloudpickle.dumps(value), value.co_filename)
        if isinstance(value, CACHED_FUNCTION) and not is_importable(value):
            return _cached, (value.__wrapped__, value.cache_parameters())
        if generator := global_generator_name(value):
            return module_attribute, generator
        if writes_to_file(value):
            # A write to the task's copy would be lost without an error.
            return _read_only_array, value.__reduce_ex__(5)
        if type(value) is functools.cached_property:
            # It has a lock before Python 3.12.
            return functools.cached_property, (value.func,), {"attrname": value.attrname}
        if type(value) is types.FunctionType and value.__code__ is _DISPATCHER_CODE and not is_importable(value):
            # Its cache has weak references.
            registry = dict(vars(value)["registry"])
            return functools.singledispatch, (registry[object],), registry, None, None, _register
        reduced = super().reducer_override(value)
        if isinstance(value, enum.EnumMeta) and reduced is not NotImplemented:
            # cloudpickle drops the attributes that `__init__` has given to the members.
            make, arguments, state, _, _, set_state = reduced
            members: dict[str, enum.Enum] = dict(value.__members__)
            attributes = {name: _plain_attributes(member) for name, member in members.items()}
            return make, arguments, (set_state, state, attributes), None, None, _set_enum_state
        return reduced
