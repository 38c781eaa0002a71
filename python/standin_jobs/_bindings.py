"""The simple values that a stage's lambda or `partial` binds. They tell apart the stages that one loop starts.

Only `start` uses these rules, and its scripts depend on what they leave out. Never extend them.

The values are not part of the stage's inputs, because a script must be able to declare a difference harmless and keep
its results. Instead, the processes agree on their digest in a stage of its own, so the digest and the name of that
stage are a stored format.

The peer runs that stage, `bindings of NAME`, first. Its one result is the digest that all processes must have. A false
conflict would keep a replacement out of the job, so the digest leaves out values that often differ in a correct
program, such as arrays of computed floats.
"""

import argparse
import dataclasses
import datetime
import decimal
import enum
import fractions
import functools
import hashlib
import math
import pathlib
import reprlib
import sys
import types
from collections.abc import Callable
from typing import Any, Generic, TypeVar

from ._arrays import is_numpy
from ._captures import attribute_paths, global_names
from ._definitions import DEFINITION_TYPES
from ._keys import KeyMaker, cell_contents, public_name

R = TypeVar("R")
#: The parts of shared values, by their ids and budgets. Each entry keeps its value alive, so that no other gets its id.
_KnownParts = dict[tuple[int, int], tuple[object, object]]

#: At four bytes each, this many characters fit into the name of a stage together with a digest.
_MAX_NAME_LENGTH = 24
#: Larger containers are data, not parameters.
_MAX_MEMBERS = 64
#: The number of values that are compared within one bound value. A container divides its budget among its members.
_BUDGET = _MAX_MEMBERS**3
#: A container divides its budget by at least this number, which limits the depth of a cycle.
_MIN_SHARES = 8
#: Limits the work for a large array, because it is repeated for every stage.
_MAX_ELEMENTS = 100_000
_MAX_BYTES = 8_000_000
_NAMESPACES = (argparse.Namespace, types.SimpleNamespace)


class WithoutInput(Generic[R]):
    """The task of `Job.once`. A lambda in its place would hide the values that the function binds."""

    def __init__(self, function: Callable[[], R]) -> None:
        self.function = function

    def __call__(self, _input: None) -> R:
        return self.function()


def _definition_name(value: Any) -> str | None:
    """A fix may change the code of a function or class, so only its name counts."""
    if isinstance(value, DEFINITION_TYPES) and hasattr(value, "__name__"):
        return public_name(value, value.__name__)
    # The module of a compiled function depends on the version of its library.
    is_compiled = isinstance(value, (types.BuiltinFunctionType, types.MethodDescriptorType))
    if is_compiled or type(value).__name__ in ("ufunc", "_ArrayFunctionDispatcher"):
        return str(value.__name__)
    return None


def _time_text(value: Any) -> str | None:
    """Leaves out a time with a fraction of a second. It probably comes from the clock, and differs in each process."""
    if isinstance(value, (datetime.date, datetime.time)):
        return None if getattr(value, "microsecond", 0) else str(value)
    if isinstance(value, datetime.timedelta):
        # Whole milliseconds are usual for a window or a step.
        return None if value.microseconds % 1000 else str(value)
    if is_numpy(value, "datetime64") and (seconds := value.astype("M8[s]")) == value:
        return str(seconds)
    return None


def _round_numbers(floats: Any) -> object:
    """Removes rounding errors if all numbers have at most 6 significant digits and 8 decimals. Otherwise `None`.

    Other numbers were probably computed, so they depend on the CPU, on BLAS and on the order in which results arrived.
    Rounding those would not make them equal, because some would fall on different sides of a boundary.
    """
    numpy = sys.modules["numpy"]
    with numpy.errstate(all="ignore"):
        finite = numpy.where(numpy.isfinite(floats), floats, 0)
        # The factor gives 999.9999999999999 the same exponent as 1000.
        exponents = numpy.maximum(numpy.floor(numpy.log10(abs(finite) * (1 + 1e-8))) - 5, -8)
        units = 10.0**exponents
        digits = numpy.rint(finite / units)
        # The tolerances are irrational, so that decimal data does not fall exactly on them.
        if not numpy.allclose(finite, digits * units, rtol=math.pi * 1e-10, atol=math.pi * 1e-12):
            return None
    return digits.astype("i4"), exponents.astype("i2"), numpy.isfinite(floats), floats == numpy.inf, numpy.isnan(floats)


def _array_text(array: Any) -> str:
    """The shape, and a digest of the elements if they are likely to be equal in all processes."""
    elements = None
    # A subclass may have masked elements, or map a file that changes.
    if type(array) is sys.modules["numpy"].ndarray:
        sample = slice(None, None, math.ceil(max(1, array.size / _MAX_ELEMENTS, array.nbytes / _MAX_BYTES)))
        if array.dtype.kind in "biuSU":
            elements = array.flat[sample]
        elif array.dtype == float:
            # The errors of narrower floats are too large to recognize round numbers reliably.
            elements = _round_numbers(array.flat[sample])
    return f"array{array.shape}#{_digest(KeyMaker().key(elements))}"


def _hidden_part(value: object, budget: int, known: _KnownParts) -> str:
    """Stands for a value that may be a secret, which the error message must not show."""
    return _digest(KeyMaker().key(_simple_part(value, budget, known)))


def _share(budget: int, members: int) -> int:
    """The budget for each member of a container, or 0 if it is not compared. The order of the members has no effect."""
    return budget // max(members, _MIN_SHARES) if members <= _MAX_MEMBERS else 0


def _field_value(owner: object, field: dataclasses.Field[Any], budget: int, known: _KnownParts) -> object:
    """A field with `repr=False` may be a secret, so the error message must show only its digest."""
    value = getattr(owner, field.name, None)
    return value if field.repr or not budget else _hidden_part(value, budget, known)


def _simple_part(value: object, budget: int, known: _KnownParts) -> object:
    """Keeps what is likely to be a parameter, and equal in all processes. Replaces everything else by `None`."""
    if (id(value), budget) not in known:
        known[id(value), budget] = value, _find_simple_part(value, budget, known)
    return known[id(value), budget][1]


def _find_simple_part(value: object, budget: int, known: _KnownParts) -> object:
    if value is None:
        return b"None"
    if isinstance(value, (int, float, complex, range, str)) or is_numpy(value, "number") or is_numpy(value, "bool_"):
        return value
    if is_numpy(value, "ndarray"):
        return _array_text(value)
    if type(value) is types.SimpleNamespace:
        # An `argparse.Namespace` is not compared as a whole, because each machine may have its own `--rank`.
        return _hidden_part(vars(value), budget, known)
    if isinstance(value, bytes):
        # They may be large or secret, and the error message shows this part.
        return hashlib.sha256(value).hexdigest()
    if isinstance(value, (pathlib.PurePath, decimal.Decimal, fractions.Fraction)):
        return str(value)
    if isinstance(value, enum.Enum):
        # A combination of flags has no name in Python 3.10.
        return f"{type(value).__name__}.{value.value if isinstance(value, enum.Flag) else value.name}"
    if text := _time_text(value) or _definition_name(value):
        return text
    if isinstance(value, functools.partial) and _share(budget, 1):
        value = [value.func, *_bound_values(value, budget // _MAX_MEMBERS, known)]
    elif dataclasses.is_dataclass(kind := type(value)):
        compared = [it for it in dataclasses.fields(kind) if it.compare]
        fields = {it.name: _field_value(value, it, _share(budget, len(compared) + 1), known) for it in compared}
        value = fields | {"__class__": kind.__name__}
    if not isinstance(value, (tuple, list, dict, set, frozenset)) or not (share := _share(budget, len(value))):
        return None
    if isinstance(value, dict):
        # It may have been filled in the order in which results arrived.
        return frozenset(
            (_simple_part(key, share, known), _simple_part(item, share, known)) for key, item in value.items()
        )
    members = (_simple_part(member, share, known) for member in value)
    return frozenset(members) if isinstance(value, (set, frozenset)) else tuple(members)


def _is_helper(variable: str, value: Any) -> bool:
    """A definition that a lambda uses by its own name is part of the code, which a fix may change."""
    return _definition_name(value) is not None and value.__name__ in (variable, "<lambda>")


def _used_part(code: types.CodeType, budget: int, known: _KnownParts, variable: str, value: object) -> object:
    """Reduces a namespace to the attributes that the code reads. The others may differ between processes."""
    if not isinstance(value, _NAMESPACES) or dataclasses.is_dataclass(type(value)):
        return value
    used = {}
    for path in attribute_paths(code, variable):
        part: object = value
        names: list[str] = []
        for name in path:
            if not isinstance(part, _NAMESPACES) or name not in vars(part):
                break
            part = vars(part)[name]
            names.append(name)
        if (simple := _simple_part(part, budget, known)) is not None:
            used[".".join(names)] = _digest(KeyMaker().key(simple))
    # Like any other object that is not compared, it must leave no trace in the digest.
    return used or object()


def _bound_values(function: object, budget: int, known: _KnownParts) -> list[object]:
    if isinstance(function, WithoutInput):
        return _bound_values(function.function, budget, known)
    if isinstance(function, functools.partial):
        return [*_bound_values(function.func, budget, known), *function.args, *filter(None, [function.keywords])]
    if isinstance(function, types.FunctionType) and function.__name__ == "<lambda>":
        code = function.__code__
        used_part = functools.partial(_used_part, code, budget, known)
        values = function.__defaults__ or ()
        positional = tuple(map(used_part, code.co_varnames[code.co_argcount - len(values) :], values))
        keywords = {name: used_part(name, value) for name, value in (function.__kwdefaults__ or {}).items()}
        defaults = filter(None, [positional, keywords])
        variables: dict[str, Any] = dict(zip(code.co_freevars, cell_contents(function), strict=True))
        variables |= {name: function.__globals__[name] for name in global_names(function)}
        return [
            *(used_part(name, value) for name, value in variables.items() if not _is_helper(name, value)),
            *defaults,
        ]
    return []


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode(errors="surrogatepass")).hexdigest()[:16]


def bindings_check(stage: str, function: object) -> dict[str, str | None]:
    """What the peer checks before it starts the stage. Without bound values there is no digest, and no check."""
    known: _KnownParts = {}
    parts = (_simple_part(value, _BUDGET, known) for value in _bound_values(function, _BUDGET, known))
    values = [part for part in parts if part is not None]
    short_name = stage if len(stage) <= _MAX_NAME_LENGTH else f"{stage[:_MAX_NAME_LENGTH]}#{_digest(stage)}"
    return {
        "name": f"bindings of {short_name}",
        "digest": _digest(KeyMaker().key(values)) if values else None,
        "conflict": (
            f"the lambda or `partial` of stage {stage!r} had other values than {reprlib.repr(values)} in an earlier "
            "run or in another process, so this process has run none of its tasks. Restore those values, or pass "
            "`check_bindings=False` if the difference affects no result, such as a host name in a configuration. To "
            "compute new results, call `job.revise` before the stage, or give it a `name=` that includes the values"
        ),
    }
