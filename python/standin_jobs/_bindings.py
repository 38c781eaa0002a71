"""The simple values that a stage's function binds. They tell apart the stages that one loop starts.

They are not part of the stage's inputs, because a script must be able to declare a difference harmless and keep its
results. Instead, the processes agree on their digest in a stage of its own, so the digest and the name of that stage
are a stored format.
"""

import argparse
import dataclasses
import datetime
import decimal
import enum
import fractions
import functools
import hashlib
import heapq
import math
import pathlib
import reprlib
import sys
import types
from collections.abc import Callable, Collection
from typing import Any, Generic, NamedTuple, TypeVar

from ._arrays import is_numpy
from ._captures import attribute_paths, global_names
from ._definitions import DEFINITION_TYPES
from ._keys import MAX_KEY_LENGTH, KeyMaker, cell_contents, public_name

R = TypeVar("R")

#: At four bytes each, this many characters fit into the name of a stage together with a digest.
_MAX_NAME_LENGTH = 24
#: Limits the work for one bound value, because it is repeated for every stage.
_MAX_TOTAL_MEMBERS = 10_000
#: Keeps the recursion far below Python's limit.
_MAX_DEPTH = 32
#: A container with more members may be data, which has rounding errors and an arbitrary order.
_MAX_EXACT_MEMBERS = 64
#: Small containers at these outer levels hold the usual parameters, so they are always compared in full.
_EXACT_LEVELS = 3
#: The results of `time.time()` from 2020 to 2096.
_MIN_CLOCK_SECONDS = 1.6e9
_MAX_CLOCK_SECONDS = 4e9
#: Limits the work for a large array, because it is repeated for every stage.
_MAX_ELEMENTS = 100_000
_MAX_BYTES = 8_000_000
_NAMESPACES = (argparse.Namespace, types.SimpleNamespace)
#: The tolerances for round numbers are irrational, so that decimal data does not fall exactly on them.
_RELATIVE_TOLERANCE = math.pi * 1e-10
_ABSOLUTE_TOLERANCE = math.pi * 1e-12
_NOT_COMPARED = object()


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


def _is_clock_reading(value: object) -> bool:
    return isinstance(value, float) and _MIN_CLOCK_SECONDS < value < _MAX_CLOCK_SECONDS and not value.is_integer()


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
        if not numpy.allclose(finite, digits * units, rtol=_RELATIVE_TOLERANCE, atol=_ABSOLUTE_TOLERANCE):
            return None
    return digits.astype("i4"), exponents.astype("i2"), numpy.isfinite(floats), floats == numpy.inf, numpy.isnan(floats)


def _round_number(value: object) -> float | None:
    """The rule of `_round_numbers` for one value, without NumPy."""
    if not isinstance(value, float):
        return None
    # The sum turns -0.0 into 0.0.
    rounded = round(float(f"{value:.6g}"), 8) + 0.0
    is_round = math.isclose(value, rounded, rel_tol=_RELATIVE_TOLERANCE, abs_tol=_ABSOLUTE_TOLERANCE)
    return rounded if is_round or math.isnan(value) else None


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


def _leaf_part(value: object) -> object:
    """The compared part of a value without members, or `None`."""
    if value is None:
        return b"None"
    if isinstance(value, (int, float, complex, range, str)) or is_numpy(value, "number") or is_numpy(value, "bool_"):
        return value
    if is_numpy(value, "ndarray"):
        return _array_text(value)
    if isinstance(value, bytes):
        # They may be large or secret, and the error message shows this part.
        return hashlib.sha256(value).hexdigest()
    if isinstance(value, (pathlib.PurePath, decimal.Decimal, fractions.Fraction)):
        return str(value)
    if isinstance(value, enum.Enum):
        # A combination of flags has no name in Python 3.10.
        return f"{type(value).__name__}.{value.value if isinstance(value, enum.Flag) else value.name}"
    return _time_text(value) or _definition_name(value)


class _UsedAttributes(NamedTuple):
    """The attributes of a namespace that a lambda reads, by their paths."""

    values: dict[str, object]


class _Receiver(NamedTuple):
    """A dataclass or named tuple whose method is called. It often holds the state of a run besides its parameters."""

    record: object


class _Container(NamedTuple):
    members: Collection[Any]
    #: Makes the container's part from the parts of its members. For a dict, those are pairs.
    combine: Callable[[list[Any]], object]


def _hidden(parts: object) -> str:
    """Stands for parts that may be secret, which the error message must not show."""
    return _digest(KeyMaker().key(parts))


def _unordered(parts: list[object]) -> str | None:
    """A large container may have been filled in the order of a set, of a directory or of arriving results."""
    maker = KeyMaker()
    keys = sorted(maker.key(part) for part in parts if part is not None)
    return f"members#{_hidden(keys)}" if keys else None


def _are_short_scalars(values: list[Any]) -> bool:
    return all(
        (type(it) is str and len(it) <= MAX_KEY_LENGTH) or (type(it) is int and abs(it) < 2**64) for it in values
    )


def _attribute_digests(pairs: list[tuple[str, object]]) -> object:
    """An attribute that is not compared must leave no trace, because a fix may add it."""
    return frozenset((path, _hidden(part)) for path, part in pairs if part is not None) or None


def _fields(record: Any, *, only_arguments: bool) -> _Container:
    fields = [it for it in dataclasses.fields(record) if it.compare and (it.init or not only_arguments)]
    members = {it.name: getattr(record, it.name, None) for it in fields} | {"__class__": type(record).__name__}
    is_shown = all(it.repr for it in fields)
    return _Container(members, lambda pairs: frozenset(pairs) if is_shown else _hidden(frozenset(pairs)))


def _container(value: Any) -> _Container | None:
    """The members of any value that has compared ones."""
    if isinstance(value, (int, float, str, bytes, enum.Enum)):
        return None
    if isinstance(value, _UsedAttributes):
        return _Container(value.values, _attribute_digests)
    if isinstance(value, _Receiver):
        is_dataclass = dataclasses.is_dataclass(type(value.record))
        return _fields(value.record, only_arguments=True) if is_dataclass else _container(value.record)
    if type(value) is types.SimpleNamespace:
        # An `argparse.Namespace` is not compared as a whole, because each machine may have its own `--rank`.
        return _Container(vars(value), lambda pairs: _hidden(frozenset(pairs)))
    if isinstance(value, functools.partial):
        return _Container(_bound_values(value), lambda parts: (_definition_name(value.func), *parts))
    if _is_lambda(value) or _is_record_method(value):
        # A variable that is not compared must leave no trace, because a fix may add it.
        return _Container(_bound_values(value), lambda parts: (value.__name__, *(it for it in parts if it is not None)))
    if dataclasses.is_dataclass(type(value)):
        return _fields(value, only_arguments=False)
    if not isinstance(value, (tuple, list, dict, set, frozenset)):
        return None
    if len(value) > _MAX_EXACT_MEMBERS:
        # A copy of `os.environ` differs between machines.
        is_environment = isinstance(value, dict) and isinstance(value.get("PATH"), str)
        return None if is_environment else _Container(value, _unordered)
    # A dict may have been filled in the order in which results arrived.
    return _Container(value, tuple if isinstance(value, (tuple, list)) else frozenset)


class _Node:
    """One occurrence of a value. Processes can differ in which equal objects they share, so each occurrence counts."""

    def __init__(self, value: object, ancestors: tuple[int, ...] = (), exact_levels: int = _EXACT_LEVELS) -> None:
        self.value = value
        self.ancestors = ancestors
        #: How many more levels are compared in full. It is negative if this value is outside of them.
        self.exact_levels = exact_levels
        self.container = _container(value)
        #: `None` unless the container is opened. The keys and values of a dict alternate.
        self.children: list[_Node] | None = None

    def inner_exact_levels(self, members: Collection[Any]) -> int:
        if isinstance(self.value, _UsedAttributes) and self.exact_levels >= 0:
            # Each attribute counts like a variable of the lambda, also if the namespace is among its defaults.
            return _EXACT_LEVELS if len(self.ancestors) <= 1 else self.exact_levels
        is_code = isinstance(self.value, (_Receiver, types.FunctionType, types.MethodType))
        return -1 if is_code or len(members) > _MAX_EXACT_MEMBERS else self.exact_levels - 1

    def open(self, members: Collection[Any]) -> list["_Node"]:
        values = [it for pair in list(members.items()) for it in pair] if isinstance(members, dict) else list(members)
        if self.container and self.container.combine is _unordered and _are_short_scalars(values):
            # Nodes would make a stage that binds a vocabulary or a list of ids several times slower.
            items = zip(values[::2], values[1::2], strict=True) if isinstance(members, dict) else values
            self.value, self.container = f"members#{_digest(' '.join(sorted(map(ascii, items))))}", None
            return []
        ancestors = (*self.ancestors, id(self.value))
        exact_levels = self.inner_exact_levels(members)
        self.children = [_Node(value, ancestors, exact_levels) for value in values]
        return self.children


def _open_containers(root: _Node) -> None:
    """Opens the smallest known containers first, so that data cannot displace the parameters beside it.

    Containers of one size are opened together or not at all, so the order of a set or dict has no effect.
    """
    budget = _MAX_TOTAL_MEMBERS
    waiting: list[tuple[int, int, _Node, Collection[Any]]] = []
    found = [root]
    while True:
        while found:
            node = found.pop()
            if node.container and len(node.ancestors) < _MAX_DEPTH and id(node.value) not in node.ancestors:
                members = node.container.members
                if node.inner_exact_levels(members) >= 0:
                    found += node.open(members)
                else:
                    heapq.heappush(waiting, (len(members), id(node), node, members))
        if not waiting:
            return
        size = waiting[0][0]
        group = []
        while waiting and waiting[0][0] == size:
            group.append(heapq.heappop(waiting))
        if size * len(group) <= budget:
            budget -= size * len(group)
            found = [child for _, _, node, members in group for child in node.open(members)]


def _drop_computed_numbers(node: _Node) -> list[_Node]:
    """Treats the many floats and arrays in a large container like one array. Returns those that remain exact."""
    if node.container is None:
        value = node.value
        if isinstance(value, (int, str)):
            return []
        if node.exact_levels < 0 and _is_clock_reading(value):
            node.value = _NOT_COMPARED
        is_inexact = isinstance(value, (float, complex)) or is_numpy(value, "inexact") or is_numpy(value, "ndarray")
        return [node] if is_inexact else []
    numbers = [number for child in node.children or () for number in _drop_computed_numbers(child)]
    if len(numbers) <= _MAX_EXACT_MEMBERS:
        return numbers
    if len(node.container.members) <= _MAX_EXACT_MEMBERS:
        # Small containers can add up to data too, such as the rows of a matrix of weights.
        inner = [number for number in numbers if number.exact_levels < 0]
        if sum(_round_number(number.value) is None for number in inner) <= _MAX_EXACT_MEMBERS:
            return numbers
        for number in inner:
            number.value = _NOT_COMPARED
        return [number for number in numbers if number.exact_levels >= 0]
    are_round = all(_round_number(number.value) is not None for number in numbers)
    for number in numbers:
        number.value = _round_number(number.value) if are_round else _NOT_COMPARED
    return []


def _simple_part(value: object) -> object:
    """Keeps what is likely to be a parameter, and equal in all processes. Replaces everything else by `None`."""
    # A large array can occur many times.
    leaves: dict[int, object] = {}

    def part(node: _Node, is_in_data: bool) -> object:
        if node.container is None:
            if id(node.value) not in leaves:
                leaves[id(node.value)] = _leaf_part(node.value)
            return leaves[id(node.value)]
        if node.children is None:
            return None
        is_in_data = is_in_data or len(node.container.members) > _MAX_EXACT_MEMBERS
        parts = [part(child, is_in_data) for child in node.children]
        if is_in_data and isinstance(node.value, list):
            return _unordered(parts)
        if isinstance(node.container.members, dict):
            parts = list(zip(parts[::2], parts[1::2], strict=True))
        return node.container.combine(parts)

    root = _Node(value)
    _open_containers(root)
    _drop_computed_numbers(root)
    return part(root, is_in_data=False)


def _is_lambda(value: object) -> bool:
    return isinstance(value, types.FunctionType) and value.__name__ == "<lambda>"


def _is_record(value: object) -> bool:
    """Whether this is an instance of a dataclass or of a named tuple, whose fields are likely to be parameters."""
    return dataclasses.is_dataclass(type(value)) or isinstance(value, tuple)


def _is_record_method(value: object) -> bool:
    return isinstance(value, types.MethodType) and hasattr(value, "__name__") and _is_record(value.__self__)


def _is_helper(variable: str, value: Any) -> bool:
    """A definition that a lambda uses by its own name is part of the code, which a fix may change."""
    return _definition_name(value) is not None and value.__name__ in (variable, "<lambda>")


def _used_part(code: types.CodeType, variable: str, value: object) -> object:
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
        used[".".join(names)] = part
    return _UsedAttributes(used)


def _bound_values(function: Any) -> list[object]:
    if isinstance(function, WithoutInput):
        return _bound_values(function.function)
    if isinstance(function, functools.partial):
        return [*_bound_values(function.func), *function.args, *filter(None, [function.keywords])]
    if _is_record_method(function):
        return [_Receiver(function.__self__)]
    if _is_lambda(function):
        code = function.__code__
        used_part = functools.partial(_used_part, code)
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
    return [_Receiver(function)] if _is_record(function) else []


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode(errors="surrogatepass")).hexdigest()[:16]


def bindings_check(stage: str, function: object) -> dict[str, str | None]:
    """What the peer checks before it starts the stage. Without bound values there is no digest, and no check."""
    values = [part for part in map(_simple_part, _bound_values(function)) if part is not None]
    short_name = stage if len(stage) <= _MAX_NAME_LENGTH else f"{stage[:_MAX_NAME_LENGTH]}#{_digest(stage)}"
    return {
        "name": f"bindings of {short_name}",
        "digest": _digest(KeyMaker().key(values)) if values else None,
        "conflict": (
            f"the dataclass, lambda or `partial` of stage {stage!r} had other values than {reprlib.repr(values)} in an "
            "earlier run or in another process, so this process has run none of its tasks. Restore those values, or "
            "pass `check_bindings=False` if the difference affects no result, such as a host name in a configuration. "
            "To compute new results, call `job.revise` before the stage, or give it a `name=` that includes the values"
        ),
    }
