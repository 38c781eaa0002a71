"""The anonymous file in which a script passes a stage's function and inputs to the workers of its own machine.

The file starts with the position of its table. Each record has a header, the positions of its large buffers, and a
pickle. Workers map the file, so they share those buffers.

A large member of several tuples has a record of its own. Those tuples refer to the objects in it by their numbers in
its memo, so the task of `(graph, node)` gets a node of its own copy of the graph.

The file also has the sources of the user's modules.
"""

import array
import enum
import io
import itertools
import logging
import mmap
import os
import pickle
import struct
import sys
import tempfile
import types
import weakref
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, BinaryIO

from . import _caches
from ._arrays import PackedArray, is_numpy, is_plain_array, separated_views
from ._code import CodePickler, compares_identity, untracked_classes, uses_name, writes_to_file
from ._definitions import CACHED_FUNCTION, DEFINITION_TYPES, global_generator_name, is_importable, look_up
from ._handles import locations, pickled_handles
from ._logging import LoggerSetup
from ._module_values import VariablePath
from ._modules import ModuleSource
from ._values import PLAIN_TYPES, Definitions, name_classes, name_functions, only_classes

#: Smaller arrays are copied, and stay writable. So does one that belongs to a single input.
MIN_SHARED_BYTES = 1 << 20
#: From this size, the file has a value only once, although several inputs contain it.
_MIN_REPEATED_BYTES = 4 << 10
#: Each pair of them is compared.
_MAX_LINKED_MEMBERS = 16
#: Further inputs are not searched for objects that the function can reach too.
_MAX_NOTED_OBJECTS = 10_000
#: A task with more handles reads from all machines, wherever it runs.
_MAX_PLACING_HANDLES = 64
_ALIGNMENT = 64
_NUMBER = struct.Struct("<Q")
#: The number of buffers, and the length of the pickle.
_HEADER = struct.Struct("<QQ")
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
    modules: dict[str, ModuleSource]
    #: False under `start`, whose results are not stored with the versions of their files.
    is_declared: bool
    #: The variables of those modules, each as its key.
    module_values: dict[VariablePath, str]
    stage: str
    loggers: list[LoggerSetup]
    #: The secret with which the proxies of a `multiprocessing.Manager` connect to it.
    manager_key: bytes | None
    #: The file in which a notebook's job notes the tasks that have a result or progress.
    work_marks: str | None


@dataclass
class _Table:
    environment: TaskEnvironment
    #: The position of the function, of the definitions that inputs refer to, and of the classes and functions by name.
    code: int
    #: The position of an array with the position of each input.
    inputs: int
    has_links: bool
    #: The positions of the large buffers that only one input has, and that its task may change.
    own_buffers: set[int]


@dataclass(eq=False)
class _CommonMember:
    position: int
    size: int
    #: The member, and the objects in it that have an identity: by their ids, each with its number in the memo.
    objects: dict[int, tuple[int, object]]


def anonymous_file() -> BinaryIO:
    if hasattr(os, "memfd_create"):
        return open(os.memfd_create("standin"), "w+b")
    return tempfile.TemporaryFile()


def _is_tiny(value: Any) -> bool:
    return type(value) in PLAIN_TYPES and sys.getsizeof(value) < _MIN_REPEATED_BYTES


def _has_identity(value: object) -> bool:
    """Whether a second copy would be noticed, or be large. Members that share nothing else count as separate."""
    numpy_type = getattr(sys.modules.get("numpy"), "dtype", type)
    constants = (type, types.FunctionType, types.BuiltinFunctionType, types.ModuleType, enum.Enum, numpy_type)
    if type(value) in (str, bytes, tuple, frozenset):
        return sys.getsizeof(value) >= _MIN_REPEATED_BYTES
    return not isinstance(value, constants)


def _is_copied(value: object) -> bool:
    """Whether each pickle has its own copy. Functions and the like have names, and are pickled as those."""
    if type(value) in PLAIN_TYPES or isinstance(value, bytearray) or hasattr(type(value), "__get__"):
        return False
    if value is ... or isinstance(value, logging.Logger) or global_generator_name(value):
        return False
    return type(value) is tuple or (_has_identity(value) and "__name__" not in vars(type(value)))


def _definition(number: int) -> object:
    return _loading[-1].definitions[number]


class _RecordPickler(CodePickler):
    def __init__(self, writer: "StageWriter", is_input: bool) -> None:
        self.output = io.BytesIO()
        self.spans: list[bytes] = []
        self.arrays: list[Any] = []
        self.lists_subclasses = False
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
            return tuple, ([self._writer.name_definitions(), self._writer.script_functions()],)
        if isinstance(value, DEFINITION_TYPES) and not is_importable(value):
            # Each pickle of a class or function has global variables of its own, so there must be only one.
            if self._is_input:
                return _definition, (self._writer.number_of(value),)
            if isinstance(value, type):
                self._writer.used_classes[id(value)] = value
            else:
                self._writer.used_functions[id(value)] = value
            if self._writer.keeps_caches and isinstance(value, CACHED_FUNCTION) and (kept := _caches.reduce(value)):
                return kept
        elif isinstance(value, (*DEFINITION_TYPES, types.ModuleType)):
            self._writer.used_modules.add(
                value.__name__ if isinstance(value, types.ModuleType) else str(value.__module__)
            )
            if not isinstance(value, types.ModuleType):
                self._writer.used_names.update(getattr(value, "__qualname__", "").split("."))
        elif isinstance(value, types.CodeType):
            self.lists_subclasses |= uses_name(value, "__subclasses__")
        elif is_numpy(value, "ndarray"):
            self.arrays.append(value)
            if is_plain_array(value) and value.nbytes >= MIN_SHARED_BYTES:
                return self._writer.pack(value).reduce(is_writable=not writes_to_file(value))
        return super().reducer_override(value)


class _LinkingPickler(_RecordPickler):
    """Slower, because it looks up every object."""

    def __init__(self, writer: "StageWriter", members: list[_CommonMember]) -> None:
        super().__init__(writer, is_input=True)
        self._members = members

    def persistent_id(self, value: object) -> object:
        for member in self._members:
            if found := member.objects.get(id(value)):
                return member.position, found[0]
        return None


class _TolerantPickler(_RecordPickler):
    """Skips what cannot be pickled, such as the job. It only finds definitions, and nothing reads its output."""

    def reducer_override(self, value: Any) -> Any:
        try:
            reduced = super().reducer_override(value)
            if reduced is not NotImplemented or isinstance(value, DEFINITION_TYPES):
                return reduced
            reducer = self.dispatch_table.get(type(value))
            return reducer(value) if reducer else value.__reduce_ex__(5)
        except Exception:
            return object, ()


class _LinkingUnpickler(pickle.Unpickler):
    def __init__(self, reader: "StageReader", position: int) -> None:
        data, buffers = reader.record(position)
        super().__init__(io.BytesIO(data), buffers=buffers)
        self._reader = reader
        self._memos: dict[int, Any] = {}

    def persistent_load(self, link: tuple[int, int]) -> object:
        position, number = link
        if position not in self._memos:
            member = _LinkingUnpickler(self._reader, position)
            member.load()
            self._memos[position] = member.memo.copy()
        return self._memos[position][number]


class StageWriter:
    def __init__(self, file: BinaryIO, keeps_caches: bool = False) -> None:
        self._file = file
        self.keeps_caches = keeps_caches
        #: For the span of each buffer, the number of inputs that have it. Other records count twice.
        self._buffer_uses: Counter[bytes] = Counter()
        #: The memo entries of the objects that the inputs contain, by their ids.
        self._input_objects: dict[int, Any] = {}
        #: The ways in which a task may behave differently from a direct call.
        self.warnings: list[str] = []
        self._end = file.write(bytes(_NUMBER.size))
        # Each entry keeps its object alive, so that no other one gets its address.
        self._buffers: dict[tuple[int, int], tuple[object, bytes]] = {}
        self._packed: dict[int, PackedArray] = {}
        self._common: dict[int, _CommonMember] = {}
        self._separate: dict[tuple[_CommonMember, _CommonMember], bool] = {}
        #: The classes and functions that cannot be imported, by their ids.
        self.used_classes: dict[int, type] = {}
        self.used_functions: dict[int, object] = {}
        #: The modules and the names of the others.
        self.used_modules: set[str] = set()
        self.used_names: set[str] = set()
        #: The locations of the handles in the inputs, by their indexes, so that tasks can run near their values.
        self.handles: dict[int, str] = {}
        self._named: Definitions = {}
        #: The positions of the code and of the list of the inputs.
        self._positions = 0, 0
        self._definitions: dict[int, tuple[object, int]] = {}

    def _append(self, data: bytes | memoryview) -> int:
        position = self._end
        self._end += self._file.write(data)
        return position

    def name_definitions(self) -> Definitions:
        self._named = name_functions(self.used_functions.values()) | name_classes(self.used_classes.values())
        return self._named

    def script_functions(self) -> dict[str, object]:
        """The top-level functions of the script that the stage uses, by their names."""
        named = ((getattr(function, "__name__", ""), function) for function in self.used_functions.values())
        return {name: function for name, function in named if look_up("__main__", name) is function}

    def number_of(self, definition: object) -> int:
        return self._definitions.setdefault(id(definition), (definition, len(self._definitions)))[1]

    def pack(self, value: object) -> PackedArray:
        if id(value) not in self._packed:
            self._packed[id(value)] = PackedArray(value)
        return self._packed[id(value)]

    def write_buffer(self, buffer: pickle.PickleBuffer) -> bytes:
        raw = buffer.raw()
        owner = memoryview(buffer).obj
        # NumPy creates a new view each time that it pickles an array in Fortran order.
        address = getattr(owner, "__array_interface__", {}).get("data", (id(owner),))[0]
        if (address, raw.nbytes) not in self._buffers:
            self._append(bytes(-self._end % _ALIGNMENT))
            self._buffers[address, raw.nbytes] = (owner, _SPAN.pack(self._append(raw), raw.nbytes))
        return self._buffers[address, raw.nbytes][1]

    def _write_record(self, data: bytes, spans: Sequence[bytes] = ()) -> int:
        return self._append(b"".join([_HEADER.pack(len(spans), len(data)), *spans, data]))

    def _write_value(self, value: object, pickler: _RecordPickler) -> int:
        pickler.dump(value)
        return self._write_record(pickler.output.getvalue(), pickler.spans)

    def _write_common_members(self, inputs: Sequence[object]) -> None:
        members = [member for value in inputs if type(value) is tuple for member in value if not _is_tiny(member)]
        uses = Counter(map(id, members))
        for member in members:
            if uses.pop(id(member), 0) < 2:
                continue
            pickler = _RecordPickler(self, is_input=True)
            try:
                pickler.dump(member)
            except (RecursionError, pickle.PicklingError):
                # After the other members of its tuple, it may be less deep.
                continue
            if len(data := pickler.output.getvalue()) >= _MIN_REPEATED_BYTES:
                memo = pickler.memo.copy()
                self._note_input_objects(pickler)
                objects = {at: entry for at, entry in memo.items() if entry[1] is member or _has_identity(entry[1])}
                self._buffer_uses.update(pickler.spans * 2)
                self._common[id(member)] = _CommonMember(self._write_record(data, pickler.spans), len(data), objects)
                # Each node of a graph would otherwise get a record with the whole graph.
                for address in objects:
                    uses.pop(address, 0)

    def _are_separate(self, first: _CommonMember, second: _CommonMember) -> bool:
        if (first, second) not in self._separate:
            self._separate[first, second] = first.objects.keys().isdisjoint(second.objects.keys())
        return self._separate[first, second]

    def _write_input(self, value: object) -> int:
        if type(value) in PLAIN_TYPES:
            return self._write_record(pickle.dumps(value, protocol=5))
        linked: list[_CommonMember] = []
        if self._common and type(value) is tuple:
            common = [self._common[address] for address in self._common.keys() & map(id, value)]
            # The records of two members that overlap would each have a copy of the objects in both.
            for member in sorted(common, key=lambda member: -member.size)[:_MAX_LINKED_MEMBERS]:
                if all(self._are_separate(member, larger) for larger in linked):
                    linked.append(member)
        pickler = _LinkingPickler(self, linked) if linked else _RecordPickler(self, is_input=True)
        position = self._write_value(value, pickler)
        self._note_input_objects(pickler)
        self._buffer_uses.update(pickler.spans)
        return position

    def _note_input_objects(self, pickler: _RecordPickler) -> None:
        """Keeps the objects alive, so that their ids stay unique."""
        if len(self._input_objects) < _MAX_NOTED_OBJECTS:
            self._input_objects |= pickler.memo.copy()

    def _find_duplicates(self, code: _RecordPickler) -> None:
        memo = code.memo.copy() if self._input_objects else {}
        in_both = (memo[address][1] for address in memo.keys() & self._input_objects.keys())
        common = {type(value) for value in in_both if _is_copied(value)}
        if common and not any(compares_identity(value) for _, value in memo.values()):
            common = {kind for kind in common if not any("__eq__" in vars(base) for base in kind.__mro__[:-1])}
        self.warnings += [
            f"a `{name}` is both in a stage's inputs and in its function's variables. A task gets two copies, "
            "which differ for `is`, and for `==` without `__eq__`. If the task compares them, pass an index"
            for name in sorted({kind.__name__ for kind in common})
        ]
        self._input_objects = {}

    def _find_lost_links(self, code: _RecordPickler) -> None:
        if any(view.nbytes < MIN_SHARED_BYTES for view in separated_views(code.arrays, code)):
            self.warnings.append(
                "the variables of a stage's function have NumPy arrays that share memory, but a task gets separate "
                "copies. If it writes to one, create the view in the task; otherwise use a `.copy()` of the view"
            )
        bases = self.used_classes.values() if code.lists_subclasses else ()
        subclasses: Iterable[type] = itertools.chain.from_iterable(map(type.__subclasses__, bases))
        if missing := [kind.__name__ for kind in subclasses if id(kind) not in self.used_classes]:
            self.warnings.append(
                f"`__subclasses__()` lacks `{missing[0]}` in a task, which gets only the classes that it refers to. "
                "Call it in the script, and use that list in the task"
            )

    def write(self, function: object, inputs: Sequence[object], setup: object = None) -> Definitions:
        """Returns the definitions that results can refer to by name."""
        self._write_common_members(inputs)
        positions = array.array("Q")
        with pickled_handles() as handles:
            for value in inputs:
                positions.append(self._write_input(value))
                if handles:
                    if len(handles) <= _MAX_PLACING_HANDLES:
                        self.handles[len(positions) - 1] = locations(handles).decode()
                    handles.clear()
        definitions = [definition for definition, _ in self._definitions.values()]
        # The last item is pickled as the classes and functions that the others have used.
        pickler = _RecordPickler(self, is_input=False)
        code = self._write_value((function, setup, definitions, self), pickler)
        self._buffer_uses.update(pickler.spans * 2)
        self._find_duplicates(pickler)
        self._find_lost_links(pickler)
        self._positions = code, self._append(positions.tobytes())
        return self._named

    def find_definitions(self, value: object) -> Definitions:
        """Takes the place of `write` for a function that runs in the script."""
        _TolerantPickler(self, is_input=False).dump(value)
        return self.name_definitions()

    def finish(self, environment: TaskEnvironment) -> None:
        """Follows `write`. The file is then positioned at its end."""
        spans = (_SPAN.unpack(span) for span, uses in self._buffer_uses.items() if uses == 1)
        own = {at for at, size in spans if size >= MIN_SHARED_BYTES}
        table_position = self._append(pickle.dumps(_Table(environment, *self._positions, bool(self._common), own)))
        self._file.seek(0)
        self._file.write(_NUMBER.pack(table_position))
        self._file.seek(self._end)


class StageReader:
    """A worker's view of the file."""

    def __init__(self, descriptor: int) -> None:
        self._memory = memoryview(mmap.mmap(descriptor, 0, access=mmap.ACCESS_READ))
        self._table: _Table = pickle.loads(self._memory[_NUMBER.unpack_from(self._memory)[0] :])
        self.environment = self._table.environment
        self.definitions: list[object] = []
        #: The initializer with its arguments.
        self.setup: Callable[[], object] | None = None
        #: The names that `load_code` has added to `__main__`.
        self.installed: list[str] = []

    def record(self, position: int) -> tuple[memoryview, list[bytearray | memoryview]]:
        """Returns the pickle and its buffers."""
        count, length = _HEADER.unpack_from(self._memory, position)
        spans, data = position + _HEADER.size, position + _HEADER.size + count * _SPAN.size
        buffers = [self._buffer(at, size) for at, size in _SPAN.iter_unpack(self._memory[spans:data])] if count else []
        return self._memory[data : data + length], buffers

    def _buffer(self, at: int, size: int) -> bytearray | memoryview:
        view = self._memory[at : at + size]
        return bytearray(view) if size < MIN_SHARED_BYTES or at in self._table.own_buffers else view

    def load(self, position: int) -> Any:
        _loading.append(self)
        try:
            if self._table.has_links:
                return _LinkingUnpickler(self, position).load()
            data, buffers = self.record(position)
            return pickle.loads(data, buffers=buffers)
        finally:
            _loading.pop()

    def load_code(self) -> tuple[Callable[[Any], object], Definitions]:
        """Also puts the script's definitions into `__main__`, where `pickle` and `torch.save` look for them."""
        with untracked_classes():
            function, self.setup, self.definitions, (by_name, named) = self.load(self._table.code)
        classes = only_classes(by_name)
        named |= {kind.__name__: kind for name, kind in classes.items() if name == f"__main__:{kind.__name__}"}
        vars(sys.modules["__main__"]).update(named)
        self.installed = list(named)
        return function, by_name

    def load_input(self, index: int) -> Any:
        position: int = struct.unpack_from("Q", self._memory, self._table.inputs + 8 * index)[0]
        return self.load(position)

    def close(self) -> Callable[[], object]:
        """Returns a weak reference to the mapping, which the stage's arrays keep alive."""
        for name in self.installed:
            vars(sys.modules["__main__"]).pop(name, None)
        return weakref.ref(self._memory.obj)
