"""Notices the data files that a task or a scope opens, because its result depends on them."""

import contextlib
import functools
import os
import stat
import sys
import time
import types
from collections.abc import Iterator
from typing import Any

#: The number of files that are remembered for one attempt.
_MAX_FILES = 10_000
_WRITING = os.O_WRONLY | os.O_RDWR
_EVENTS = frozenset({"open", "sqlite3.connect", "os.listdir", "os.scandir", "glob.glob", "pathlib.Path.glob"})
_SYSTEM = ("/dev/", "/etc/", "/proc/", "/run/", "/sys/", "/usr/")


def _is_data(name: str) -> bool:
    """Code has its own rules of reuse. Settings, caches and credentials are hidden, or belong to the system."""
    if name.endswith((".py", ".pyc")) or any(part.startswith(".") and part.strip(".") for part in name.split("/")):
        return False
    return not name.startswith(_SYSTEM) and "/site-packages/" not in name and "/lib/python" not in name


class OpenedFiles:
    """The files of one attempt or step. Any of its threads may add one."""

    def __init__(self, has_directories: bool) -> None:
        self.has_directories = has_directories
        self._directory = os.path.join(os.getcwd(), "")
        self._started = time.time_ns()
        #: Whether each was only read, by its absolute path.
        self._files: dict[str, bool] = {}
        self._patterns: set[str] = set()

    def add(self, path: object, flags: int) -> None:
        if isinstance(path, (str, bytes, os.PathLike)) and len(self._files) < _MAX_FILES:
            with contextlib.suppress(OSError, TypeError):
                name = os.path.abspath(os.fsdecode(path))
                if _is_data(self._relative(name)):
                    self._files[name] = self._files.get(name, True) and not flags & _WRITING

    def add_pattern(self, pattern: str) -> None:
        """A simple pattern replaces the listing of its directory, which may have unrelated files."""
        directory, name = os.path.split(os.path.abspath(pattern))
        is_simple = "*" in name and "*" not in directory and not any(it in pattern for it in ("?", "[", "**"))
        if is_simple and len(self._patterns) < _MAX_FILES and _is_data(self._relative(directory)):
            self._files[directory] = False
            self._patterns.add(os.path.join(directory, name))

    def _relative(self, name: str) -> str:
        return "." if name + "/" == self._directory else name.removeprefix(self._directory)

    def _is_older(self, name: str) -> bool:
        with contextlib.suppress(OSError, ValueError):
            found = os.stat(name)
            is_listed = self.has_directories and stat.S_ISDIR(found.st_mode)
            return (is_listed or stat.S_ISREG(found.st_mode)) and found.st_ctime_ns < self._started
        return False

    def inputs(self) -> list[bytes]:
        """Those that existed before the attempt, and that it has not written. Another machine may have the working
        directory elsewhere, so the names in it are relative."""
        read = (name for name, is_read in self._files.copy().items() if is_read and self._is_older(name))
        return [os.fsencode(self._relative(name)) for name in (*read, *self._patterns)]


#: Those of the innermost task or step that is running.
current: OpenedFiles | None = None


def _on_event(event: str, arguments: tuple[object, ...]) -> None:
    if event not in _EVENTS or (files := current) is None:
        return
    if event == "open":
        files.add(arguments[0], flags if isinstance(flags := arguments[2], int) else _WRITING)
    elif event == "sqlite3.connect":
        files.add(arguments[0], os.O_RDONLY)
    elif not files.has_directories:
        return
    elif event == "glob.glob" and isinstance(pattern := arguments[0], (str, bytes)):
        files.add_pattern(os.fsdecode(pattern))
    elif event == "pathlib.Path.glob":
        files.add_pattern(os.path.join(str(arguments[0]), str(arguments[1])))
    # The import system lists the directories of modules.
    elif "importlib" not in sys._getframe(1).f_code.co_filename:
        files.add(arguments[0] or ".", os.O_RDONLY)


def _watch_expanded_paths() -> None:
    """Native readers raise no event, but libraries such as pandas, pyarrow and Polars first expand a `~` in the path.

    The function keeps its identity, because the script may have imported it, and `pickle` must still find it.
    """
    function: Any = os.path.expanduser
    original = types.FunctionType(function.__code__, function.__globals__)

    def expand(path: object) -> object:
        expanded = original(path)
        # A directory counts only if it is listed.
        if (files := current) is not None and os.path.isfile(expanded):
            files.add(expanded, os.O_RDONLY)
        return expanded

    def forward(path: object, *, _expand: Any = None) -> object:
        return _expand(path)

    function.__code__, function.__kwdefaults__ = forward.__code__, {"_expand": expand}


@functools.cache
def _install_hook() -> None:
    sys.addaudithook(_on_event)
    _watch_expanded_paths()


@contextlib.contextmanager
def watching(is_enabled: bool, has_directories: bool = False) -> Iterator[OpenedFiles]:
    global current
    outer, files = current, OpenedFiles(has_directories)
    if is_enabled:
        _install_hook()
        current = files
    try:
        yield files
    finally:
        current = outer
