"""The anonymous file in which a script passes a stage's function and inputs to the workers of its own machine.

The file starts with the position of its table. Each record is a pickle, preceded by the positions of its large buffers.
Workers map the file, so they share those buffers.
"""

import array
import io
import itertools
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
_SPAN = struct.Struct("<QQ")
#: The readers whose records are being loaded.
_loading: list["StageReader"] = []


@dataclass
class _Repeated:
    """Takes the place of a member of several tuples. Each task gets a copy of its own."""

    position: int
    #: The objects in it whose identity matters, by their ids.
    objects: dict[int, object]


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


def anonymous_file() -> BinaryIO:
    if hasattr(os, "memfd_create"):
        return open(os.memfd_create("standin"), "w+b")
    return tempfile.TemporaryFile()


def _is_tiny(value: Any) -> bool:
    return type(value) in PLAIN_TYPES and sys.getsizeof(value) < _MIN_REPEATED_BYTES


def _repeated_value(position: int) -> object:
    return _loading[-1].load(position)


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

    def objects_with_identity(self) -> dict[int, object]:
        """Those that have been pickled, and that are mutable or equal only to themselves."""
        return {
            address: value
            for address, (_, value) in self.memo.copy().items()
            if getattr(type(value), "__hash__", None) in (None, object.__hash__)
            and not isinstance(value, (type, types.FunctionType, types.ModuleType))
        }

    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, _Repeated):
            return _repeated_value, (value.position,)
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
        self._repeated: dict[int, _Repeated] = {}
        self._are_separate: dict[tuple[int, ...], bool] = {}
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

    def _pickle(self, value: object, is_input: bool = True) -> _RecordPickler:
        pickler = _RecordPickler(self, is_input)
        pickler.dump(value)
        return pickler

    def _write_record(self, pickler: _RecordPickler) -> int:
        position = self._append(_NUMBER.pack(len(pickler.spans)) + b"".join(pickler.spans))
        self._append(pickler.output.getvalue())
        return position

    def _write_repeated(self, inputs: Sequence[object]) -> None:
        def members() -> Iterator[object]:
            tuples = (value for value in inputs if type(value) is tuple)
            return (member for value in tuples for member in value if not _is_tiny(member))

        counts = Counter(map(id, members()))
        for member in members():
            if counts.pop(id(member), 0) > 1 and (pickler := self._pickle(member)).output.tell() >= _MIN_REPEATED_BYTES:
                self._repeated[id(member)] = _Repeated(self._write_record(pickler), pickler.objects_with_identity())

    def _write_input(self, value: object) -> int:
        if type(value) in PLAIN_TYPES:
            return self._append(_NUMBER.pack(0) + pickle.dumps(value, protocol=5))
        if type(value) is tuple and (ids := tuple(self._repeated.keys() & map(id, value))):
            parts = [self._repeated[address].objects.keys() for address in ids]
            if ids not in self._are_separate:
                self._are_separate[ids] = all(a.isdisjoint(b) for a, b in itertools.combinations(parts, 2))
            pickler = self._pickle(tuple(self._repeated.get(id(member), member) for member in value))
            rest = pickler.objects_with_identity().keys()
            # With `(graph, node)`, separate records would give the task a node that is not in its graph.
            if self._are_separate[ids] and all(rest.isdisjoint(part) for part in parts):
                return self._write_record(pickler)
        return self._write_record(self._pickle(value))

    def write(self, function: object, inputs: Sequence[object], environment: TaskEnvironment) -> dict[str, type]:
        """Returns the classes that results can refer to by name. The file is then positioned at its end."""
        self._write_repeated(inputs)
        positions = array.array("Q", map(self._write_input, inputs))
        definitions = [definition for definition, _ in self._definitions.values()]
        # The last item is pickled as the classes that the others have used.
        code = self._write_record(self._pickle((function, definitions, self), is_input=False))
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

    def load(self, position: int) -> Any:
        (count,) = _NUMBER.unpack_from(self._memory, position)
        spans, data = position + _NUMBER.size, position + _NUMBER.size + count * _SPAN.size
        views = (self._memory[at : at + length] for at, length in _SPAN.iter_unpack(self._memory[spans:data]))
        buffers = [bytearray(view) if len(view) < MIN_SHARED_BYTES else view for view in views]
        _loading.append(self)
        try:
            return pickle.loads(self._memory[data:], buffers=buffers)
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
