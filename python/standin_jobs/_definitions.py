"""The names by which other processes know a class, a function or a global random generator."""

import functools
import importlib
import sys
import traceback
import types
import weakref
from collections import Counter
from collections.abc import Collection
from typing import Any

import cloudpickle

CACHED_FUNCTION = type(functools.cache(id))
DEFINITION_TYPES = (type, types.FunctionType, CACHED_FUNCTION)
#: What `random.seed` and `numpy.random.seed` change. With a copy, all workers would draw the same numbers.
_GLOBAL_GENERATORS = (("random", "_inst"), ("numpy.random.mtrand", "_rand"))
#: The modules of a class whose maker has not recorded its caller, such as `make_dataclass` before Python 3.12.
_MAKER_MODULES = ("types", "abc")
#: The classes that this process has read from pickles. They have lost the scope in their qualified names.
loaded_classes: weakref.WeakSet[type] = weakref.WeakSet()
#: An object with more attributes is one parameter.
_MAX_ATTRIBUTES = 256
_OWN_PICKLING = ("__reduce__", "__reduce_ex__", "__getstate__", "__getnewargs__", "__getnewargs_ex__")


def look_up(module: str, path: str) -> Any:
    found: Any = sys.modules.get(module)
    for part in path.split("."):
        found = getattr(found, part, None)
    return found


def is_importable(definition: Any) -> bool:
    module = str(definition.__module__)
    by_value = ("__main__", *cloudpickle.list_registry_pickle_by_value())
    if any(f"{module}.".startswith(f"{name}.") for name in by_value):
        return False
    return module == "builtins" or look_up(module, getattr(definition, "__qualname__", "")) is definition


def full_name(definition: Any) -> str:
    return f"{definition.__module__}:{getattr(definition, '__qualname__', '')}"


def is_top_level(definition: Any) -> bool:
    """Whether its name leads to it, as for a method of a top-level class too."""
    return look_up(*full_name(definition).split(":", 1)) is definition


def running_scopes() -> set[tuple[str, str]]:
    """The module and the name of each function that this thread is in."""
    frames = traceback.walk_stack(sys._getframe(1))
    return {(frame.f_globals.get("__name__", ""), frame.f_code.co_name) for frame, _ in frames}


def scope_of(definition: Any) -> tuple[str, str]:
    """The module and the name of the function that has made the definition."""
    module, _, path = full_name(definition).partition(":")
    return module, path.rpartition(".<locals>.")[0].rpartition(".")[2]


def _is_global_value(kind: type) -> bool:
    """Whether a module has the class under any name."""
    modules = list(sys.modules.values()) if kind.__module__ in _MAKER_MODULES else [sys.modules.get(kind.__module__)]
    # `vars` would load a lazy module.
    variables = (object.__getattribute__(it, "__dict__") for it in modules if issubclass(type(it), types.ModuleType))
    return any(id(kind) in map(id, list(it.values())) for it in variables)


def is_made_in(definition: Any, scopes: Collection[tuple[str, str]]) -> bool:
    """A class from a call such as `enum.Enum("Phase", ...)` names no function, so only its module counts."""
    module, function = scope_of(definition)
    if function or not isinstance(definition, type):
        return (module, function) in scopes
    is_own = module in _MAKER_MODULES or any(module == running for running, _ in scopes)
    return is_own and definition not in loaded_classes and not _is_global_value(definition)


def namesakes(kinds: Collection[type]) -> set[int]:
    """The ids of the classes that share their name with another one, as those from one factory function do."""
    counts = Counter(map(full_name, kinds))
    return {id(kind) for kind in kinds if counts[full_name(kind)] > 1}


def module_attribute(module: str, name: str) -> object:
    """Stored pickles refer to this function by its name."""
    return getattr(importlib.import_module(module), name)


def global_generator_name(value: object) -> tuple[str, str] | None:
    for module, name in _GLOBAL_GENERATORS:
        if value is not None and getattr(sys.modules.get(module), name, None) is value:
            return module, name
    return None


def plain_attributes(value: object) -> dict[str, object] | None:
    """The state of an object that has nothing else."""
    bases = type(value).__mro__[:-1]
    is_plain = type(value) is types.SimpleNamespace or all(
        "__module__" in vars(base)
        and not vars(base).get("__slots__")
        and vars(base).keys().isdisjoint((*_OWN_PICKLING, "__new__"))
        for base in bases
    )
    state = getattr(value, "__dict__", None) if is_plain else None
    if type(state) is not dict or len(state) > _MAX_ATTRIBUTES or not all(type(name) is str for name in state):
        return None
    return state
