"""Pickles results and saved progress, which other machines read.

A class of the script is pickled by its name. If it went by value, a process would get a second class of the same name,
whose instances are unequal to its own.
"""

import io
import pickle
import sys
from collections.abc import Iterable, Mapping
from typing import Any

import cloudpickle

from ._definitions import class_name, is_importable, look_up
from ._frames import MAX_BODY_BYTES
from ._keys import KeyMaker

#: The classes that a stage's function and inputs use, and that cannot be imported.
Classes = Mapping[str, type]

#: Their pickles refer to no class and have no buffer.
PLAIN_TYPES = (int, float, bool, str, bytes, type(None))


def name_classes(kinds: Iterable[type]) -> dict[str, type]:
    """Numbers the classes that share a name, in an order that is the same in every process."""
    groups: dict[str, list[type]] = {}
    for kind in kinds:
        groups.setdefault(class_name(kind), []).append(kind)
    names = {}
    for name, group in groups.items():
        if len(group) == 1:
            names[name] = group[0]
        else:
            names |= {f"{name}#{number}": kind for number, kind in enumerate(sorted(group, key=KeyMaker().key))}
    return names


def _find_in_script(name: str) -> Any:
    module, _, path = name.partition(":")
    return look_up(module, path) if module == "__main__" else None


def script_class(name: str) -> type:
    """Stored pickles refer to this function by its name."""
    found = _find_in_script(name)
    if not isinstance(found, type):
        raise pickle.UnpicklingError(f"the script has no class {name.partition(':')[2]}")
    return found


class _ValuePickler(cloudpickle.Pickler):  # type: ignore[misc]
    def __init__(self, file: io.BytesIO, classes: Classes) -> None:
        super().__init__(file, protocol=5)
        # A class that has been pickled by value has lost its qualified name.
        self._names = {id(kind): name for name, kind in classes.items()}

    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, type):
            if id(value) in self._names:
                return script_class, (self._names[id(value)],)
            if _find_in_script(class_name(value)) is value:
                return script_class, (class_name(value),)
        elif type(value) is getattr(sys.modules.get("numpy"), "ndarray", None) and not value.flags.writeable:
            # A part of a shared array would stay read-only.
            return value.copy().__reduce_ex__(5)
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
            return lambda name: classes[name] if name in classes else script_class(name)
        return found


def loads(data: bytes, classes: Classes) -> Any:
    return _ValueUnpickler(data, classes).load() if classes else pickle.loads(data)


def dumps(value: object, classes: Classes) -> bytes:
    """Also checks that the value can be read again, because it may be the only copy of hours of work."""
    if type(value) in PLAIN_TYPES:
        data = pickle.dumps(value, protocol=5)
    else:
        file = io.BytesIO()
        _ValuePickler(file, classes).dump(value)
        data = file.getvalue()
        loads(data, classes)
    if len(data) > MAX_BODY_BYTES:
        raise pickle.PicklingError(f"its {len(data):,} bytes exceed 2 GiB; write large data to shared storage")
    return data
