"""Pickles results and saved progress, which other machines read.

A class of the script is pickled by its name. If it went by value, a process would get a second class of the same name,
whose instances are unequal to its own.
"""

import io
import pickle
import sys
from collections.abc import Mapping
from typing import Any

import cloudpickle

from ._frames import MAX_BODY_BYTES

#: The classes that a stage's function and inputs use, and that cannot be imported.
Classes = Mapping[str, type]

_PLAIN = (int, float, bool, str, bytes, type(None))


def is_importable(definition: Any) -> bool:
    return definition.__module__ != "__main__" and "<" not in getattr(definition, "__qualname__", "")


def class_name(kind: type) -> str:
    return f"{kind.__module__}:{kind.__qualname__}"


def _find_in_script(name: str) -> Any:
    module, _, path = name.partition(":")
    found: Any = sys.modules["__main__"] if module == "__main__" else None
    for part in path.split("."):
        found = getattr(found, part, None)
    return found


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
        self.found: dict[str, type] = {}

    def reducer_override(self, value: object) -> Any:
        if isinstance(value, type) and not is_importable(value):
            self.found[class_name(value)] = value
            return script_class, (class_name(value),)
        return super().reducer_override(value)


def classes_in(value: object) -> dict[str, type]:
    finder = _ClassFinder()
    finder.dump(value)
    return finder.found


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
    if type(value) in _PLAIN:
        data = pickle.dumps(value, protocol=5)
    else:
        file = io.BytesIO()
        _ValuePickler(file, classes).dump(value)
        data = file.getvalue()
        loads(data, classes)
    if len(data) > MAX_BODY_BYTES:
        raise pickle.PicklingError(f"its {len(data):,} bytes exceed 2 GiB; write large data to shared storage")
    return data
