"""Short texts that stand for inputs, so that the processes of a job can check that they have the same ones.

Pickles cannot serve: their bytes depend on the order of sets and on which equal objects are shared. Jobs store a digest
of the keys, so later releases must compute the same ones.
"""

import copy
import pickle
import sys
import types
from collections.abc import Container, Iterable, Iterator
from typing import Any

import cloudpickle

from ._definitions import CACHED_FUNCTION, global_generator_name, is_importable
from ._fingerprints import sha256
from ._handles import Stored

MAX_KEY_LENGTH = 120
#: The walk through a graph of sets can take exponential time.
MAX_CYCLES_IN_SETS = 200_000
_PLAIN = (float, complex, bool, type(None))


def _digest(kind: type, data: bytes | bytearray | memoryview) -> str:
    return f"{kind.__name__}#{sha256(data)[:32]}"


def _module_name(value: object, name: str) -> str:
    """From Python 3.14, `whichmodule` fails for what cannot be imported, such as a lambda or a local class."""
    try:
        return str(getattr(value, "__module__", None) or pickle.whichmodule(value, name))  # type: ignore[attr-defined]
    except pickle.PicklingError:
        return "__main__"


def public_name(value: Any, name: str | None = None) -> str:
    """Libraries rename their private modules between versions, so those are left out."""
    name = name or value.__qualname__
    package, *modules = _module_name(value, name).split(".")
    return ".".join([package, *(module for module in modules if not module.startswith("_")), name])


def lambda_outline(function: object) -> object:
    """Tells most lambdas apart, and does not depend on the version of Python. `None` for any other function."""
    code = getattr(function, "__code__", None)
    if code is None or code.co_name != "<lambda>":
        return None
    return code.co_names, code.co_freevars, [constant for constant in code.co_consts if isinstance(constant, str)]


def cell_contents(function: types.FunctionType) -> Iterator[object]:
    for cell in function.__closure__ or ():
        try:
            yield cell.cell_contents
        except ValueError:
            yield None


def _without_generators(space: Any) -> Any:
    """A search passes its own generator to SciPy's distributions. Theirs is an unseeded copy after `sklearn.clone`."""
    if type(space) is list:
        return [_without_generators(part) if type(part) is dict else part for part in space]
    if type(space) is not dict:
        return space
    stable = dict(space)
    for name, values in space.items():
        if type(values).__module__.startswith("scipy.stats.") and hasattr(values, "random_state"):
            stable[name] = copy.deepcopy(values)
            stable[name].random_state = None
    return stable


def _stable_sklearn_state(state: dict[str, Any]) -> dict[str, Any]:
    """Leaves out what differs between processes and affects no result: timings, an address and unused generators."""
    volatile = {"refit_time_", "_stop_words_id"}
    if "n_splits" in state and state.get("shuffle") is False:
        volatile.add("random_state")
    stable = {name: value for name, value in state.items() if name not in volatile}
    if isinstance(results := stable.get("cv_results_"), dict):
        stable["cv_results_"] = {name: column for name, column in results.items() if not name.endswith("_time")}
    if "param_distributions" in stable:
        stable["param_distributions"] = _without_generators(stable["param_distributions"])
    return stable


class KeyMaker:
    """Computes the keys of one stage. A large object that many inputs share is read once."""

    def __init__(self, namesakes: Container[int] = ()) -> None:
        self._namesakes = namesakes
        # Each entry keeps its object alive, so that no other one gets its id.
        self._large: dict[int, tuple[object, str]] = {}
        self._in_progress: set[int] = set()
        self._open_sets = 0
        self._cycles_in_sets = 0

    def key(self, value: object) -> str:
        kind = type(value)
        if kind in _PLAIN or (type(value) is int and value.bit_length() <= 256):
            return repr(value)
        if id(value) in self._large:
            return self._large[id(value)][1]
        if id(value) in self._in_progress:
            self._cycles_in_sets += self._open_sets > 0
            if self._cycles_in_sets > MAX_CYCLES_IN_SETS:
                raise ValueError("sets contain too many objects that refer to each other")
            return "..."
        self._in_progress.add(id(value))
        earlier_cycles = self._cycles_in_sets
        try:
            text = self._describe(value)
        finally:
            self._in_progress.remove(id(value))
        if len(text) > MAX_KEY_LENGTH:
            text = _digest(kind, text.encode(errors="surrogatepass"))
        # The text of a cycle depends on where the walk has entered it, and that depends on the order of a set.
        if "#" in text and not (self._open_sets and self._cycles_in_sets > earlier_cycles):
            self._large[id(value)] = (value, text)
        return text

    def is_ambiguous(self, definition: object) -> bool:
        """Whether its name does not identify a class or function."""
        return id(definition) in self._namesakes or getattr(definition, "__name__", "") == "<lambda>"

    def _join(self, values: Iterable[object]) -> str:
        return ", ".join(map(self.key, values))

    def _describe(self, value: Any) -> str:
        kind = type(value)
        if kind in (str, bytes) and len(value) <= MAX_KEY_LENGTH:
            # `repr` depends on the interpreter's version of Unicode.
            return ascii(value)
        if kind is str:
            return _digest(kind, value.encode(errors="surrogatepass"))
        if kind in (bytes, bytearray):
            return _digest(kind, value)
        if kind is pickle.PickleBuffer:
            return _digest(bytes, value.raw())
        if kind is int:
            return hex(value)
        if kind is list:
            return f"[{self._join(value)}]"
        if kind is tuple:
            return f"({self._join(value)})"
        if kind is dict:
            # A task can see the order.
            return "{" + ", ".join(f"{self.key(k)}: {self.key(v)}" for k, v in value.items()) + "}"
        if kind is Stored:
            return f"Stored({value._token.hex()})"
        if isinstance(value, (set, frozenset)):
            return self._describe_set(value)
        if isinstance(value, type):
            return self._describe_class(value)
        if kind is CACHED_FUNCTION and not is_importable(value):
            return self.key(value.__wrapped__)
        # Its pickle has a random id.
        if str(kind.__module__).startswith("numba.") and hasattr(value, "__wrapped__"):
            return self.key(value.__wrapped__)
        if generator := global_generator_name(value):
            return f"generator of {generator[0]}"
        if kind is types.ModuleType:
            return f"module {value.__name__}"
        if kind is types.FunctionType:
            # A fix changes the code, so it counts only if there is no name.
            code = value.__code__ if value.__name__ == "<lambda>" else None
            parts = [*cell_contents(value), value.__defaults__, value.__kwdefaults__, code]
            return f"{public_name(value)}({self._join(parts)})"
        if kind is types.CodeType:
            return self._join([value.co_code, value.co_names, value.co_consts])
        if kind is types.BuiltinFunctionType and isinstance(value.__self__, types.ModuleType):
            return public_name(value)
        if kind is getattr(sys.modules.get("numpy"), "ndarray", None):
            return self._describe_array(value)
        return self._describe_object(value)

    def _describe_set(self, value: set[object] | frozenset[object]) -> str:
        self._open_sets += 1
        try:
            members = sorted(map(self.key, value))
        finally:
            self._open_sets -= 1
        if attributes := getattr(value, "__dict__", None):
            members.append(f"attributes={self.key(attributes)}")
        return f"{type(value).__name__}({', '.join(members)})"

    def _describe_class(self, kind: type) -> str:
        """A fix can change a class's constants and closures, so they count only if its name is ambiguous."""
        if is_importable(kind):
            return public_name(kind)
        parts: list[object] = list(getattr(kind, "_fields", ()) if issubclass(kind, tuple) else ())
        for name, member in vars(kind).items() if id(kind) in self._namesakes else ():
            function = getattr(member, "__func__", member)
            if isinstance(function, types.FunctionType):
                # What a decorator such as `dataclass` generates depends on the version of Python.
                if name != "__repr__" and function.__code__.co_filename != "<string>":
                    parts += cell_contents(function)
            elif type(member) in (*_PLAIN, int, str, bytes, tuple) and not name.startswith("_"):
                parts.append(member)
        return f"{public_name(kind)}({self._join(parts)})" if parts else public_name(kind)

    def _describe_array(self, array: Any) -> str:
        """Leaves out the layout in memory, and the padding between fields."""
        if array.dtype.names:
            content: object = {name: array[name] for name in array.dtype.names}
        elif array.dtype.hasobject or array.dtype.char in "gG":
            content = [repr(item) if array.dtype.char in "gG" else item for item in array.flat]
        else:
            content = _digest(bytes, memoryview(array.ravel().view("u1"))) if array.nbytes else None
        return f"array({self._join([array.dtype.str, array.shape, content])})"

    def _describe_object(self, value: Any) -> str:
        kind = type(value)
        if isinstance(value, float) and not hasattr(value, "__dict__"):
            return f"{kind.__name__}({float(value)!r})"
        reducer = cloudpickle.Pickler.dispatch_table.get(kind)
        parts = reducer(value) if reducer else value.__reduce_ex__(5)
        if isinstance(parts, str):
            return public_name(value, parts)
        constructor, *rest = parts
        if str(kind.__module__).startswith("sklearn."):
            rest = [_stable_sklearn_state(part) if type(part) is dict else part for part in rest]
        # The constructor belongs to the library, so its defaults and closure are left out.
        maker = public_name(constructor) if isinstance(constructor, types.FunctionType) else self.key(constructor)
        return f"{maker}({self._join(list(part) if isinstance(part, Iterator) else part for part in rest)})"
