"""The memory of NumPy and Arrow arrays, of which a pickle should keep only the values. Both libraries are optional."""

import contextlib
import gc
import importlib
import itertools
import pickle
import sys
from collections.abc import Iterable, Iterator
from typing import Any

#: Limits the search among the views of one array, because it is repeated for every save.
_MAX_PAIRS = 1000
#: Limits the comparison of two views, which can take exponential time.
_MAX_WORK = 10_000
#: Their objects keep views for their own use, and are designed to be pickled.
_LIBRARIES = ("pandas", "scipy", "sklearn")
#: An Arrow array is copied if its buffers are larger than its values by this factor.
_MAX_ARROW_EXCESS = 1.1


def is_library_type(value: object, module: str, type_name: str) -> bool:
    """Whether the value is an instance of this type of a library. It does not import the library."""
    return issubclass(type(value), getattr(sys.modules.get(module), type_name, ()))


def is_numpy(value: object, type_name: str) -> bool:
    return is_library_type(value, "numpy", type_name)


def is_plain_array(value: Any) -> bool:
    """Whether this is an array whose bytes are all of its state."""
    numpy: Any = sys.modules.get("numpy")
    return is_numpy(value, "ndarray") and type(value) in (numpy.ndarray, numpy.memmap) and not value.dtype.hasobject


def compact_arrow_array(array: Any) -> Any:
    """The pickle of a slice has the whole buffers of its base. Tables, batches and chunked arrays consist of arrays."""
    arrow, copy = sys.modules["pyarrow"], array
    # Some types and devices support none of these operations.
    with contextlib.suppress(Exception):
        size = array.get_total_buffer_size()
        if unviewed := {"string_view": "large_string", "binary_view": "large_binary"}.get(str(array.type)):
            copy = array.cast(unviewed).cast(array.type)
        elif size > array.nbytes * _MAX_ARROW_EXCESS:
            copy = arrow.concat_arrays([array])
        if copy.get_total_buffer_size() < size:
            return copy
    return array


def _library_attributes(pickler: pickle.Pickler) -> set[int]:
    """The ids of the values that the pickled objects of those libraries hold directly."""
    pickled = (value for _, value in pickler.memo.copy().values())
    owners = [value for value in pickled if str(type(value).__module__).partition(".")[0] in _LIBRARIES]
    # The pickle of a pandas `Series` leaves out the block that holds its array.
    owners += [getattr(it, "_block", None) for it in owners if type(it).__name__ == "SingleBlockManager"]
    return set(map(id, gc.get_referents(*owners, *(getattr(owner, "__dict__", None) for owner in owners))))


def separated_views(arrays: Iterable[Any], pickler: pickle.Pickler) -> list[Any]:
    """The smaller one of each two pickled arrays that overlap, unless both are internal to a library."""
    pairs = list(_overlapping_pairs(arrays))
    internal = _library_attributes(pickler) if pairs else set()
    return [smaller for larger, smaller in pairs if not {id(larger), id(smaller)} <= internal]


def _overlapping_pairs(arrays: Iterable[Any]) -> Iterator[tuple[Any, Any]]:
    """The arrays of which a write to one would change the other, the larger one first."""
    by_owner: dict[int, list[Any]] = {}
    for array in arrays:
        owner = array
        while getattr(owner, "base", None) is not None:
            owner = owner.base
        by_owner.setdefault(id(owner), []).append(array)
    for views in by_owner.values():
        views.sort(key=lambda view: -view.nbytes)
        for first, second in itertools.islice(itertools.combinations(views, 2), _MAX_PAIRS):
            is_writable = first.flags.writeable or second.flags.writeable
            if is_writable and sys.modules["numpy"].may_share_memory(first, second, _MAX_WORK):
                yield first, second


def _from_buffer(buffer: memoryview, kind: type, dtype: object, shape: list[int], axes: list[int]) -> object:
    numpy = importlib.import_module("numpy")
    return numpy.frombuffer(buffer, dtype).reshape(shape).transpose(numpy.argsort(axes)).view(kind)


class PackedArray:
    """A plain array as one buffer. NumPy itself offers none for a slice, a `memmap` or an array of dates."""

    def __init__(self, array: Any) -> None:
        self._array = array
        # In this order of the axes, an array without gaps needs no copy.
        self._axes = sorted(range(array.ndim), key=lambda axis: -abs(array.strides[axis] or sys.maxsize))
        self._packed = sys.modules["numpy"].ascontiguousarray(array.transpose(self._axes))

    def reduce(self, is_writable: bool = True) -> tuple[Any, ...]:
        data = self._packed.ravel().view("u1")
        data.flags.writeable &= is_writable
        buffer = pickle.PickleBuffer(data)
        shape = [self._array.shape[axis] for axis in self._axes]
        return _from_buffer, (buffer, type(self._array), self._array.dtype, shape, list(self._axes))
