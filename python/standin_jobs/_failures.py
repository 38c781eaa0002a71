"""Carries a task's exception and its traceback to every process, as the detail of its error. Jobs store that."""

import base64
import contextlib
import copy
import functools
import json
import zlib
from collections.abc import Iterator
from typing import Any, cast

from . import _frames, _values
from ._errors import TaskFailed

#: The library's limit.
_MAX_DETAIL_BYTES = 4096
_SHORT_CHARACTERS = 1000
_SHORT_PART = 500


def _builtin_base(kind: type) -> Any:
    return next(base for base in kind.__mro__ if base.__module__ == "builtins")


def _rebuild(kind: type[BaseException], arguments: tuple[object, ...], state: dict[str, object]) -> BaseException:
    error = kind.__new__(kind, *arguments)
    # That sets attributes such as `errno`, without which some errors have no text.
    with contextlib.suppress(TypeError):
        _builtin_base(kind).__init__(error, *arguments)
    error.args = arguments
    vars(error).update(state)
    return error


class _WithoutConstructor:
    """Pickle calls an exception's class with its `args`, which a class with other parameters refuses or misreads."""

    def __init__(self, *parts: object) -> None:
        self._parts = parts

    def __reduce__(self) -> tuple[Any, ...]:
        return _rebuild, self._parts


def _shortened(value: object, definitions: _values.Definitions) -> object:
    """The start of a text, and `None` in place of any other value that is large or cannot be pickled."""
    if isinstance(value, (str, bytes, bytearray)):
        return value[:_SHORT_PART]
    with contextlib.suppress(Exception):
        if len(_values.dumps(value, definitions)) <= _SHORT_CHARACTERS:
            return value
    return None


def _versions(error: BaseException, definitions: _values.Definitions) -> Iterator[object]:
    """From the most faithful to the smallest."""
    message = (str(error)[:_SHORT_CHARACTERS],)
    with contextlib.suppress(Exception):
        if copy.copy(error).args == error.args:
            yield error
    yield _WithoutConstructor(type(error), error.args, vars(error))
    state = {name: _shortened(value, definitions) for name, value in vars(error).items()}
    yield _WithoutConstructor(type(error), tuple(_shortened(value, definitions) for value in error.args), state)
    for kind in type(error).__mro__[:-1]:
        yield _WithoutConstructor(kind, message, {})


def encode(error: BaseException, traceback: str, definitions: _values.Definitions) -> bytes:
    ends = f"{traceback[:_SHORT_CHARACTERS]}\n[...]\n{traceback[-_SHORT_CHARACTERS:]}"
    with contextlib.suppress(Exception):
        for version in _versions(error, definitions):
            with contextlib.suppress(Exception):
                data = _values.dumps(version, definitions)
                # Its text may need a part that this version lacks.
                str(_values.loads(data, definitions))
                for text in (traceback, min(traceback, ends, key=len)):
                    detail = base64.b64encode(zlib.compress(json.dumps(text).encode() + b"\0" + data))
                    if len(detail) <= _MAX_DETAIL_BYTES:
                        return detail
    return b""


def decode(index: int, input: object, body: bytes, definitions: _values.Definitions) -> TaskFailed:
    reason, _, detail = body.partition(b"\0")
    failure = TaskFailed(index, input, reason.decode().replace(_frames.LINE_SEPARATOR, "\n"))
    # The exception's package may be missing on this machine.
    with contextlib.suppress(Exception):
        text, _, data = zlib.decompress(base64.b64decode(detail)).partition(b"\0")
        failure._traceback = json.loads(text)
        failure.__cause__ = _values.loads(data, definitions)
    return failure


@functools.lru_cache(maxsize=256)
def _both(kind: Any) -> Any:
    return type(kind.__name__, (TaskFailed, kind), {"__module__": kind.__module__})


def with_type_of(error: BaseException | None, failure: TaskFailed) -> TaskFailed:
    """Returns a `TaskFailed` that is also an instance of the error's class, if that is possible."""
    # A `SystemExit` would end the script without a message.
    if not isinstance(error, (Exception, KeyboardInterrupt)):
        return failure
    kind: Any = type(error)
    try:
        both = cast(TaskFailed, _rebuild(_both(kind), error.args, vars(failure) | vars(error)))
        builtin = _builtin_base(kind)
        # That sets `filename`, which is not among the arguments.
        with contextlib.suppress(TypeError):
            builtin.__init__(both, *builtin.__reduce__(error)[1])
        both.args, both.__cause__ = error.args, error
    except Exception:
        return failure
    return both
