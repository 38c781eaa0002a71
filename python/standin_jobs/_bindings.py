"""The simple values that a stage's lambda or `partial` binds. They tell apart the stages that one loop starts.

They are not part of the stage's inputs, because a script must be able to declare a difference harmless and keep its
results. Instead, their digest follows the pickle of each result and each progress, so it is a stored format.
"""

import dis
import functools
import hashlib
import pathlib
import reprlib
import sys
import types
from collections.abc import Iterator

from ._keys import KeyMaker, cell_contents

#: No pickle ends like this.
_TAG_END = b"#"
#: Larger or deeper containers are data, not parameters.
_MAX_MEMBERS = 64
_MAX_DEPTH = 3


def _simple_part(value: object, depth: int = 0) -> object:
    """Keeps numbers, strings and paths, and the name of `None`. Replaces everything else by `None`."""
    if value is None:
        return b"None"
    if isinstance(value, (int, float, str, getattr(sys.modules.get("numpy"), "number", int))):
        return value
    if isinstance(value, pathlib.PurePath):
        return str(value)
    if not isinstance(value, (tuple, list, dict)) or len(value) > _MAX_MEMBERS or depth == _MAX_DEPTH:
        return None
    if isinstance(value, dict):
        # It may have been filled in the order in which results arrived.
        return frozenset((_simple_part(key, depth + 1), _simple_part(item, depth + 1)) for key, item in value.items())
    return tuple(_simple_part(member, depth + 1) for member in value)


def _global_names(code: types.CodeType) -> Iterator[str]:
    yield from (step.argval for step in dis.get_instructions(code) if step.opname == "LOAD_GLOBAL")
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            yield from _global_names(constant)


def _bound_values(function: object) -> list[object]:
    if isinstance(function, functools.partial):
        return [*_bound_values(function.func), *function.args, *filter(None, [function.keywords])]
    if isinstance(function, types.FunctionType) and function.__name__ == "<lambda>":
        names = sorted(function.__globals__.keys() & _global_names(function.__code__))
        defaults = filter(None, [function.__defaults__, function.__kwdefaults__])
        return [*cell_contents(function), *defaults, *map(function.__globals__.get, names)]
    return []


class Bindings:
    """Without bound values, it adds no digest and accepts any."""

    def __init__(self, function: object) -> None:
        values = [part for part in map(_simple_part, _bound_values(function)) if part is not None]
        digest = hashlib.sha256(KeyMaker().key(values).encode(errors="surrogatepass")).digest()
        self._tag = digest[:8] + _TAG_END if values else b""
        self._text = reprlib.repr(values)

    def tag(self, pickle: bytes) -> bytes:
        return pickle + self._tag

    def conflict(self, what: str, pickle: bytes) -> str | None:
        """Returns the text of an error if the pickle was tagged with other values."""
        if not pickle.endswith(_TAG_END) or pickle.endswith(self._tag):
            return None
        return (
            f"{what} comes from a run or a process in which the stage's lambda or `partial` had other values than "
            f"{self._text}. If that does not affect the results, pass `check_bindings=False`. Otherwise give the stage "
            "a `name=` that includes those values, and start the stages in a fixed order"
        )
