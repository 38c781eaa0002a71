"""Finds the state that a function uses, which a pickle leaves behind if it has only the function's name."""

import contextlib
import dis
import enum
import functools
import gc
import logging
import types
from collections.abc import Iterator
from typing import Any, NamedTuple

from ._definitions import CACHED_FUNCTION, is_importable

#: Limits the search in one variable, because it is repeated for every result.
_MAX_OBJECTS = 1000
_STATELESS_TYPES = (type(None), enum.Enum)
_FUNCTION_TYPES = (types.FunctionType, CACHED_FUNCTION)
_MUTABLE_HASHES: tuple[object, ...] = (None, object.__hash__)


class Capture(NamedTuple):
    """A global variable, closure variable or default that a function uses."""

    name: str
    value: object
    is_global: bool = False
    is_assigned: bool = False


@functools.lru_cache(maxsize=1024)
def _operands(code: types.CodeType, operation: str) -> frozenset[str]:
    nested = (_operands(it, operation) for it in code.co_consts if isinstance(it, types.CodeType))
    return frozenset(it.argval for it in dis.get_instructions(code) if it.opname == operation).union(*nested)


def global_names(function: types.FunctionType) -> list[str]:
    """The global variables that a function reads, without the builtins."""
    return sorted(_operands(function.__code__, "LOAD_GLOBAL") & function.__globals__.keys())


def imported_modules(code: types.CodeType) -> set[str]:
    """The modules that the code may import while it runs."""
    modules = _operands(code, "IMPORT_NAME")
    return {*modules, *(f"{module}.{name}" for module in modules for name in _operands(code, "IMPORT_FROM"))} - {""}


def _parameters(code: types.CodeType) -> tuple[str, ...]:
    return code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]


def _leading_attributes(instructions: list[dis.Instruction]) -> Iterator[str]:
    """Follows the jump in `(a if test else b).name`, which only some versions of Python optimize away."""
    target = 0
    for instruction in instructions:
        if instruction.offset < target:
            continue
        if instruction.opname == "JUMP_FORWARD":
            target = instruction.argval
        elif instruction.opname in ("LOAD_ATTR", "LOAD_METHOD"):
            yield instruction.argval
        else:
            return


@functools.lru_cache(maxsize=1024)
def attribute_paths(code: types.CodeType, variable: str) -> frozenset[tuple[str, ...]]:
    """The attributes that follow each use of a variable: `("a", "b")` for `variable.a.b`, and `()` for a bare use."""
    # From Python 3.13, `LOAD_FAST` also passes a cell to nested code, which is not a use of its value.
    if variable in _parameters(code):
        load = "LOAD_DEREF" if variable in code.co_cellvars else "LOAD_FAST"
    else:
        load = "LOAD_DEREF" if variable in code.co_freevars else "LOAD_GLOBAL"
    instructions = [it for it in dis.get_instructions(code) if it.opname != "EXTENDED_ARG"]
    paths: set[tuple[str, ...]] = set()
    for index, instruction in enumerate(instructions):
        if load not in instruction.opname:
            continue
        # From Python 3.13, one instruction can load two variables.
        *others, last = instruction.argval if isinstance(instruction.argval, tuple) else [instruction.argval]
        if variable in others:
            paths.add(())
        if variable == last:
            paths.add(tuple(_leading_attributes(instructions[index + 1 :])))
    is_passed = () in paths
    for nested in code.co_consts:
        # A parameter of the same name is another variable, unless it gets this value, as in `lambda args=args: ...`.
        if isinstance(nested, types.CodeType) and (is_passed or variable not in _parameters(nested)):
            paths |= attribute_paths(nested, variable)
    return frozenset(paths)


def captures(function: Any) -> Iterator[Capture]:
    if isinstance(function, CACHED_FUNCTION):
        function = function.__wrapped__
    if not isinstance(function, types.FunctionType):
        return
    code = function.__code__
    for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
        # The variable may have no value yet.
        with contextlib.suppress(ValueError):
            yield Capture(name, cell.cell_contents, is_assigned=name in _operands(code, "STORE_DEREF"))
    defaults = zip(reversed(code.co_varnames[: code.co_argcount]), reversed(function.__defaults__ or ()), strict=False)
    for name, value in [*defaults, *(function.__kwdefaults__ or {}).items()]:
        yield Capture(name, value)
    for name in global_names(function):
        yield Capture(name, function.__globals__[name], is_global=True)


def is_data(value: object) -> bool:
    is_code = isinstance(value, (*_FUNCTION_TYPES, types.BuiltinFunctionType)) or type(value).__name__ == "ufunc"
    return not is_code and not isinstance(value, (type, types.ModuleType, logging.Logger))


def reachable(root: object, *, through_globals: bool) -> list[Any]:
    """The nearest objects that `root` refers to, also through the variables of the script's functions."""
    found: list[Any] = [root]
    seen = {id(root)}
    for value in found:
        if len(found) >= _MAX_OBJECTS:
            break
        if isinstance(value, _FUNCTION_TYPES) and not is_importable(value):
            parts = [it.value for it in captures(value) if through_globals or not it.is_global]
        elif is_data(value) and not isinstance(value, _STATELESS_TYPES):
            is_large = isinstance(value, (list, tuple, dict, set, frozenset)) and len(value) > _MAX_OBJECTS
            parts = [] if is_large else gc.get_referents(value)
        else:
            continue
        new = {id(part): part for part in parts if id(part) not in seen}
        seen.update(new)
        found.extend(new.values())
    return found


def mutable_ids(root: object, *, through_globals: bool) -> set[int]:
    """By Python's convention, only an immutable type defines a hash. The tensors of some libraries define one too."""
    return {
        id(value)
        for value in reachable(root, through_globals=through_globals)
        if type(value).__hash__ in _MUTABLE_HASHES or hasattr(type(value), "__setitem__")
        if is_data(value) and not isinstance(value, _STATELESS_TYPES)
    }
