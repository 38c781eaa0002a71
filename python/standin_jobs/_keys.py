"""Short texts that stand for inputs, so that the processes of a job can check that they have the same ones.

Pickles cannot serve: their bytes depend on the order of sets and on which equal objects are shared. Jobs store a digest
of the keys, so later releases must compute the same ones.
"""

import copyreg
import hashlib
import pickle
import types
from collections.abc import Iterable, Iterator
from typing import Any

MAX_KEY_LENGTH = 120
_PLAIN = (float, complex, bool, type(None))


def _digest(kind: type, data: bytes | bytearray | memoryview) -> str:
    return f"{kind.__name__}#{hashlib.sha256(data).hexdigest()[:32]}"


def _name(value: Any) -> str:
    """Libraries move their definitions between versions, so only the top-level package counts."""
    return f"{(value.__module__ or '').partition('.')[0]}.{value.__qualname__}"


def _cell_contents(function: types.FunctionType) -> Iterator[object]:
    for cell in function.__closure__ or ():
        try:
            yield cell.cell_contents
        except ValueError:
            yield None


class KeyMaker:
    """Computes the keys of one stage. A large object that many inputs share is read once."""

    def __init__(self) -> None:
        # Each entry keeps its object alive, so that no other one gets its id.
        self._large: dict[int, tuple[object, str]] = {}
        self._in_progress: set[int] = set()

    def key(self, value: object) -> str:
        kind = type(value)
        if kind in _PLAIN or (type(value) is int and value.bit_length() <= 256):
            return repr(value)
        if id(value) in self._large:
            return self._large[id(value)][1]
        if id(value) in self._in_progress:
            return "..."
        self._in_progress.add(id(value))
        try:
            text = self._describe(value)
        finally:
            self._in_progress.remove(id(value))
        if len(text) > MAX_KEY_LENGTH:
            text = _digest(kind, text.encode(errors="surrogatepass"))
        if "#" in text:
            self._large[id(value)] = (value, text)
        return text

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
            return "{" + ", ".join(sorted(f"{self.key(k)}: {self.key(v)}" for k, v in value.items())) + "}"
        if isinstance(value, (set, frozenset)):
            return f"{kind.__name__}({', '.join(sorted(map(self.key, value)))})"
        if isinstance(value, type):
            return _name(value)
        if kind is types.ModuleType:
            return f"module {value.__name__}"
        if kind is types.FunctionType:
            # Not its code, which a fix changes.
            return f"{_name(value)}({self._join([*_cell_contents(value), value.__defaults__, value.__kwdefaults__])})"
        return self._describe_object(value)

    def _describe_object(self, value: Any) -> str:
        kind = type(value)
        if isinstance(value, float) and not hasattr(value, "__dict__"):
            return f"{kind.__name__}({float(value)!r})"
        reducer = copyreg.dispatch_table.get(kind)
        parts = reducer(value) if reducer else value.__reduce_ex__(5)
        if isinstance(parts, str):
            return f"{kind.__name__} {parts}"
        constructor, *rest = parts
        # The constructor belongs to the library, so its defaults and closure are left out.
        maker = _name(constructor) if isinstance(constructor, types.FunctionType) else self.key(constructor)
        return f"{maker}({self._join(list(part) if isinstance(part, Iterator) else part for part in rest)})"
