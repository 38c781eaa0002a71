"""The anonymous file in which a script passes a stage's function and inputs to the workers of its own machine.

The file starts with the position of its table. Each record has a header, the positions of its large buffers, and a
pickle. Workers map the file, so they share those buffers.

A record can continue a *base*: another record with the large members that several tuples have in common. The two are
consecutive pickles with one memo, so all references between them are kept.
"""

import array
import io
import mmap
import os
import pickle
import struct
import sys
import tempfile
import types
import weakref
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, BinaryIO

from ._code import CodePickler, untracked_classes
from ._definitions import CACHED_FUNCTION, is_importable
from ._values import PLAIN_TYPES, name_classes

#: Smaller arrays are copied, and stay writable.
MIN_SHARED_BYTES = 1 << 20
#: From this size, the file has a value only once, although several inputs contain it.
_MIN_REPEATED_BYTES = 4 << 10
_ALIGNMENT = 64
_NUMBER = struct.Struct("<Q")
#: The position of the base or 0, the number of buffers, and the length of the pickle.
_HEADER = struct.Struct("<QQQ")
_SPAN = struct.Struct("<QQ")
#: The readers whose records are being loaded.
_loading: list["StageReader"] = []


@dataclass
class TaskEnvironment:
    """What a task may expect of its process, because the script has it."""

    path: list[str]
    argv: list[str]
    directory: str
    recursion_limit: int
    #: The variables that the script has changed since it started the job. `None` removes one.
    variables: dict[str, str | None]


@dataclass
class _Table:
    environment: TaskEnvironment
    #: The position of the function, of the definitions that inputs refer to, and of the classes by name.
    code: int
    #: The position of an array with the position of each input.
    inputs: int


@dataclass
class _Record:
    position: int
    memo: Any


def anonymous_file() -> BinaryIO:
    if hasattr(os, "memfd_create"):
        return open(os.memfd_create("standin"), "w+b")
    return tempfile.TemporaryFile()


def _is_tiny(value: Any) -> bool:
    return type(value) in PLAIN_TYPES and sys.getsizeof(value) < _MIN_REPEATED_BYTES


def _definition(number: int) -> object:
    return _loading[-1].definitions[number]


class _RecordPickler(CodePickler):
    def __init__(self, writer: "StageWriter", is_input: bool) -> None:
        self.output = io.BytesIO()
        self.spans: list[bytes] = []
        self._writer = writer
        self._is_input = is_input
        spans = self.spans

        def keep_in_band(buffer: pickle.PickleBuffer) -> bool:
            is_small = buffer.raw().nbytes < _MIN_REPEATED_BYTES
            if not is_small:
                spans.append(writer.write_buffer(buffer))
            return is_small

        super().__init__(self.output, protocol=5, buffer_callback=keep_in_band)

    def reducer_override(self, value: Any) -> Any:
        if value is self._writer:
            return dict, (self._writer.classes(),)
        if isinstance(value, (type, types.FunctionType, CACHED_FUNCTION)) and not is_importable(value):
            # Each pickle of a class or function has global variables of its own, so there must be only one.
            if self._is_input:
                return _definition, (self._writer.number_of(value),)
            if isinstance(value, type):
                self._writer.used_classes[id(value)] = value
        return super().reducer_override(value)


class StageWriter:
    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self._end = file.write(bytes(_NUMBER.size))
        # Each entry keeps its object alive, so that no other one gets its address.
        self._buffers: dict[tuple[int, int], tuple[object, bytes]] = {}
        #: The classes that cannot be imported, by their ids.
        self.used_classes: dict[int, type] = {}
        self._definitions: dict[int, tuple[object, int]] = {}

    def _append(self, data: bytes | memoryview) -> int:
        position = self._end
        self._end += self._file.write(data)
        return position

    def classes(self) -> dict[str, type]:
        return name_classes(self.used_classes.values())

    def number_of(self, definition: object) -> int:
        return self._definitions.setdefault(id(definition), (definition, len(self._definitions)))[1]

    def write_buffer(self, buffer: pickle.PickleBuffer) -> bytes:
        raw = buffer.raw()
        owner = memoryview(buffer).obj
        # NumPy creates a new view each time that it pickles an array in Fortran order.
        address = getattr(owner, "__array_interface__", {}).get("data", (id(owner),))[0]
        if (address, raw.nbytes) not in self._buffers:
            self._append(bytes(-self._end % _ALIGNMENT))
            self._buffers[address, raw.nbytes] = (owner, _SPAN.pack(self._append(raw), raw.nbytes))
        return self._buffers[address, raw.nbytes][1]

    def _write_record(self, data: bytes, spans: Sequence[bytes] = (), base: int = 0) -> int:
        position = self._append(_HEADER.pack(base, len(spans), len(data)) + b"".join(spans))
        self._append(data)
        return position

    def _write_value(self, value: object, base: _Record | None = None, is_input: bool = True) -> _Record:
        pickler = _RecordPickler(self, is_input)
        if base:
            pickler.memo = base.memo
        pickler.dump(value)
        position = self._write_record(pickler.output.getvalue(), pickler.spans, base.position if base else 0)
        pickler.output.close()
        return _Record(position, pickler.memo)

    def _is_large(self, value: object) -> bool:
        pickler = _RecordPickler(self, is_input=True)
        pickler.dump(value)
        return pickler.output.tell() >= _MIN_REPEATED_BYTES

    def _write_inputs(self, inputs: Sequence[object]) -> Iterator[int]:
        tuples = [value for value in inputs if type(value) is tuple]
        uses = Counter(id(member) for value in tuples for member in value if not _is_tiny(member))
        members = (member for value in tuples for member in value if uses.pop(id(member), 0) > 1)
        large = {id(member): member for member in members if self._is_large(member)}

        def group_of(value: object) -> frozenset[int]:
            return frozenset(large.keys() & map(id, value) if large and type(value) is tuple else ())

        groups = Counter(map(group_of, tuples))
        bases = {
            group: self._write_value([large[address] for address in group])
            for group, count in groups.items()
            if group and count > 1
        }
        for value in inputs:
            if type(value) in PLAIN_TYPES:
                yield self._write_record(pickle.dumps(value, protocol=5))
            else:
                yield self._write_value(value, bases.get(group_of(value))).position

    def write(self, function: object, inputs: Sequence[object], environment: TaskEnvironment) -> dict[str, type]:
        """Returns the classes that results can refer to by name. The file is then positioned at its end."""
        positions = array.array("Q", self._write_inputs(inputs))
        definitions = [definition for definition, _ in self._definitions.values()]
        # The last item is pickled as the classes that the others have used.
        code = self._write_value((function, definitions, self), is_input=False).position
        table = _Table(environment, code, self._append(positions.tobytes()))
        table_position = self._append(pickle.dumps(table))
        self._file.seek(0)
        self._file.write(_NUMBER.pack(table_position))
        self._file.seek(self._end)
        return self.classes()


class StageReader:
    """A worker's view of the file."""

    def __init__(self, descriptor: int) -> None:
        self._memory = memoryview(mmap.mmap(descriptor, 0, access=mmap.ACCESS_READ))
        self._table: _Table = pickle.loads(self._memory[_NUMBER.unpack_from(self._memory)[0] :])
        self.environment = self._table.environment
        self.definitions: list[object] = []
        self._installed: list[str] = []

    def _read(self, position: int) -> tuple[list[memoryview], list[bytearray | memoryview]]:
        """Returns the pickles and the buffers of a record, after those of its base."""
        base, count, length = _HEADER.unpack_from(self._memory, position)
        pickles, buffers = self._read(base) if base else ([], [])
        spans, data = position + _HEADER.size, position + _HEADER.size + count * _SPAN.size
        for at, size in _SPAN.iter_unpack(self._memory[spans:data]):
            view = self._memory[at : at + size]
            buffers.append(bytearray(view) if size < MIN_SHARED_BYTES else view)
        return [*pickles, self._memory[data : data + length]], buffers

    def load(self, position: int) -> Any:
        pickles, buffers = self._read(position)
        _loading.append(self)
        try:
            if len(pickles) == 1:
                return pickle.loads(pickles[0], buffers=buffers)
            unpickler = pickle.Unpickler(io.BytesIO(b"".join(pickles)), buffers=buffers)
            unpickler.load()
            return unpickler.load()
        finally:
            _loading.pop()

    def load_code(self) -> tuple[Callable[[Any], object], dict[str, type]]:
        """Also puts the script's classes into `__main__`, where `pickle` and `torch.save` look for them."""
        with untracked_classes():
            function, self.definitions, classes = self.load(self._table.code)
        for name, kind in classes.items():
            if name == f"__main__:{kind.__name__}":
                setattr(sys.modules["__main__"], kind.__name__, kind)
                self._installed.append(kind.__name__)
        return function, classes

    def load_input(self, index: int) -> Any:
        position: int = struct.unpack_from("Q", self._memory, self._table.inputs + 8 * index)[0]
        return self.load(position)

    def close(self) -> Callable[[], object]:
        """Returns a weak reference to the mapping, which the stage's arrays keep alive."""
        for name in self._installed:
            vars(sys.modules["__main__"]).pop(name, None)
        return weakref.ref(self._memory.obj)
