"""Remembers the keys of large values, which a loop passes to one stage after another.

A script may change a value in place, so its address proves nothing. It is recognized by a fingerprint instead, which is
several times faster than its key, but valid only in this process.
"""

import contextlib
import functools
import hashlib
import pickle
import sys
from collections.abc import Callable, Hashable
from typing import Any, Protocol

_MIN_BYTES = 8 << 20
_MIN_MEMBERS = 1000
#: The number of words that are processed together, while they are in the CPU's cache.
_BLOCK_WORDS = 1 << 14
_REMEMBERED = 64
_keys: dict[Hashable, str] = {}


class _Maker(Protocol):
    def key(self, value: object) -> str: ...


def _remembered(fingerprint: Hashable, compute: Callable[[], str]) -> str:
    key = _keys[fingerprint] = _keys.pop(fingerprint, "") or compute()
    for oldest in list(_keys)[:-_REMEMBERED]:
        _keys.pop(oldest, None)
    return key


@functools.cache
def _factors() -> Any:
    numpy = sys.modules["numpy"]
    return numpy.frombuffer(hashlib.shake_128().digest(8 * _BLOCK_WORDS), "u8") | numpy.uint64(1)


def _fingerprint(data: memoryview) -> bytes:
    """Sums each block's words with pseudo-random factors. Products lose their high bits, so a second sum is shifted."""
    numpy = sys.modules["numpy"]
    blocks = (len(data) - 4) // (8 * _BLOCK_WORDS)
    words = [numpy.frombuffer(data, "u8", blocks * _BLOCK_WORDS, shift).reshape(blocks, -1) for shift in (0, 4)]
    sums = numpy.array([numpy.dot(block, _factors()) for pair in zip(*words, strict=True) for block in pair])
    return hashlib.sha256(b"".join([sums.tobytes(), data[8 * blocks * _BLOCK_WORDS :]])).digest()


def sha256(data: bytes | bytearray | memoryview) -> str:
    if len(data) < _MIN_BYTES or "numpy" not in sys.modules:
        return hashlib.sha256(data).hexdigest()
    return _remembered(_fingerprint(memoryview(data)), lambda: hashlib.sha256(data).hexdigest())


class _HashingFile:
    def __init__(self) -> None:
        self.hash = hashlib.sha256()
        self.write = self.hash.update


def remembered_key(maker: _Maker, value: object) -> str:
    """The fingerprint of a large container is the digest of its pickle."""
    if type(value) in (list, tuple, dict, set, frozenset) and len(value) >= _MIN_MEMBERS:  # type: ignore[arg-type]
        file = _HashingFile()
        with contextlib.suppress(pickle.PicklingError, AttributeError, TypeError):
            pickle.dump(value, file, protocol=5)
            return _remembered(file.hash.hexdigest(), lambda: maker.key(value))
    return maker.key(value)
