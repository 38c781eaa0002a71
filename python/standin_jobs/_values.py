"""Pickles results and saved progress, which other machines read.

A class of the script is pickled by its name. If it went by value, a process would get a second class of the same name,
whose instances are unequal to its own.
"""

import contextlib
import hashlib
import io
import pickle
import sys
import weakref
from collections.abc import Collection, Mapping
from typing import Any

import cloudpickle

from ._definitions import class_name, global_generator_name, is_importable, look_up, module_attribute, namesakes
from ._frames import MAX_BODY_BYTES
from ._keys import KeyMaker

#: The classes that a stage's function and inputs use, and that cannot be imported.
Classes = Mapping[str, type]

#: Their pickles refer to no class and have no buffer.
PLAIN_TYPES = (int, float, bool, str, bytes, type(None))
_MAX_COPY_BYTES = 64 << 10
_copies: weakref.WeakKeyDictionary[type, bytes] = weakref.WeakKeyDictionary()


def name_classes(kinds: Collection[type]) -> dict[str, type]:
    """Adds a digest to a name that several classes have. Leaves out those that still cannot be told apart."""
    ambiguous = namesakes(kinds)
    groups: dict[str, list[type]] = {}
    for kind in kinds:
        with contextlib.suppress(TypeError, ValueError, RecursionError):
            key = KeyMaker(ambiguous).key(kind).encode(errors="surrogatepass") if id(kind) in ambiguous else None
            name = class_name(kind) + (f"#{hashlib.sha256(key).hexdigest()[:32]}" if key else "")
            groups.setdefault(name, []).append(kind)
    return {name: group[0] for name, group in groups.items() if len(group) == 1}


def _find_in_script(name: str) -> Any:
    module, _, path = name.partition(":")
    return look_up(module, path) if module == "__main__" else None


def script_class(name: str, copy: bytes = b"") -> type:
    """Stored pickles refer to this function by its name."""
    found = pickle.loads(copy) if copy else _find_in_script(name)
    if not isinstance(found, type):
        raise pickle.UnpicklingError(f"the script has no class {name.partition(':')[2]}")
    return found


def _copy_of(kind: type) -> bytes:
    """Empty if the class is large or cannot be pickled, because of the global variables that its methods use."""
    if kind not in _copies:
        _copies[kind] = b""
        with contextlib.suppress(Exception):
            data = cloudpickle.dumps(kind)
            _copies[kind] = data if len(data) <= _MAX_COPY_BYTES else b""
    return _copies[kind]


class _ValuePickler(cloudpickle.Pickler):  # type: ignore[misc]
    def __init__(self, file: io.BytesIO, classes: Classes, is_progress: bool) -> None:
        super().__init__(file, protocol=5)
        self._is_progress = is_progress
        # A class that has been pickled by value has lost its qualified name.
        self._names = {id(kind): name for name, kind in classes.items()}

    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, type):
            if name := self._names.get(id(value)):
                # A digest can differ in another process, or after a fix.
                return script_class, ((name, _copy_of(value)) if "#" in name else (name,))
            if _find_in_script(class_name(value)) is value:
                return script_class, (class_name(value),)
        elif type(value) is getattr(sys.modules.get("numpy"), "ndarray", None) and not value.flags.writeable:
            # A part of a shared array would stay read-only.
            return value.copy().__reduce_ex__(5)
        elif not self._is_progress and (generator := global_generator_name(value)):
            return module_attribute, generator
        return super().reducer_override(value)


class _ClassFinder(cloudpickle.Pickler):  # type: ignore[misc]
    def __init__(self) -> None:
        super().__init__(io.BytesIO(), protocol=5, buffer_callback=lambda _: None)
        self.found: list[type] = []

    def reducer_override(self, value: object) -> Any:
        if isinstance(value, type) and not is_importable(value):
            self.found.append(value)
            return script_class, (class_name(value),)
        return super().reducer_override(value)


def classes_in(value: object) -> dict[str, type]:
    finder = _ClassFinder()
    finder.dump(value)
    return name_classes(finder.found)


class _ValueUnpickler(pickle.Unpickler):
    def __init__(self, data: bytes, classes: Classes) -> None:
        super().__init__(io.BytesIO(data))
        self._classes = classes

    def find_class(self, module: str, name: str) -> Any:
        found, classes = super().find_class(module, name), self._classes
        if found is script_class:
            return lambda name, *copy: classes[name] if name in classes else script_class(name, *copy)
        return found


def loads(data: bytes, classes: Classes) -> Any:
    return _ValueUnpickler(data, classes).load() if classes else pickle.loads(data)


def dumps(value: object, classes: Classes, is_progress: bool = False) -> bytes:
    """Also checks that the value can be read again, because it may be the only copy of hours of work."""
    if type(value) in PLAIN_TYPES:
        data = pickle.dumps(value, protocol=5)
    else:
        file = io.BytesIO()
        _ValuePickler(file, classes, is_progress).dump(value)
        data = file.getvalue()
        loads(data, classes)
    if len(data) > MAX_BODY_BYTES:
        raise pickle.PicklingError(f"its {len(data):,} bytes exceed 2 GiB; write large data to shared storage")
    return data
