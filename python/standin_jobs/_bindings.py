"""The simple values that a stage's lambda or `partial` binds. They tell apart the stages that one loop starts.

They are not part of the stage's inputs, because a script must be able to declare a difference harmless and keep its
results. Instead, the processes agree on their digest in a stage of its own, so the digest and the name of that stage
are a stored format.
"""

import decimal
import fractions
import functools
import hashlib
import pathlib
import reprlib
import sys
import types
from collections.abc import Callable
from typing import Generic, TypeVar

from ._captures import global_names
from ._keys import KeyMaker, cell_contents

R = TypeVar("R")

#: At four bytes each, this many characters fit into the name of a stage together with a digest.
_MAX_NAME_LENGTH = 24
#: Larger or deeper containers are data, not parameters.
_MAX_MEMBERS = 64
_MAX_DEPTH = 3


class WithoutInput(Generic[R]):
    """The task of `Job.once`. A lambda in its place would hide the values that the function binds."""

    def __init__(self, function: Callable[[], R]) -> None:
        self.function = function

    def __call__(self, _input: None) -> R:
        return self.function()


def _simple_part(value: object, depth: int = 0) -> object:
    """Keeps numbers, strings and paths, and the name of `None`. Replaces everything else by `None`."""
    if value is None:
        return b"None"
    if isinstance(value, (int, float, complex, range, str, getattr(sys.modules.get("numpy"), "number", int))):
        return value
    if isinstance(value, (pathlib.PurePath, decimal.Decimal, fractions.Fraction)):
        return str(value)
    if isinstance(value, functools.partial):
        value = _bound_values(value)
    if not isinstance(value, (tuple, list, dict, set, frozenset)) or len(value) > _MAX_MEMBERS or depth == _MAX_DEPTH:
        return None
    if isinstance(value, dict):
        # It may have been filled in the order in which results arrived.
        return frozenset((_simple_part(key, depth + 1), _simple_part(item, depth + 1)) for key, item in value.items())
    members = (_simple_part(member, depth + 1) for member in value)
    return frozenset(members) if isinstance(value, (set, frozenset)) else tuple(members)


def _bound_values(function: object) -> list[object]:
    if isinstance(function, WithoutInput):
        return _bound_values(function.function)
    if isinstance(function, functools.partial):
        return [*_bound_values(function.func), *function.args, *filter(None, [function.keywords])]
    if isinstance(function, types.FunctionType) and function.__name__ == "<lambda>":
        defaults = filter(None, [function.__defaults__, function.__kwdefaults__])
        return [*cell_contents(function), *defaults, *map(function.__globals__.get, global_names(function))]
    return []


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode(errors="surrogatepass")).hexdigest()[:16]


def bindings_check(stage: str, function: object) -> dict[str, str | None]:
    """What the peer checks before it starts the stage. Without bound values there is no digest, and no check."""
    values = [part for part in map(_simple_part, _bound_values(function)) if part is not None]
    short_name = stage if len(stage) <= _MAX_NAME_LENGTH else f"{stage[:_MAX_NAME_LENGTH]}#{_digest(stage)}"
    return {
        "name": f"bindings of {short_name}",
        "digest": _digest(KeyMaker().key(values)) if values else None,
        "conflict": (
            f"the lambda or `partial` of stage {stage!r} had other values than {reprlib.repr(values)} in an earlier "
            "run or in another process, so this process has run none of its tasks. Restore those values, or pass "
            "`check_bindings=False` if the stored results are still valid. To compute new results, call `job.revise` "
            "before the stage, or give it a `name=` that includes the values"
        ),
    }
