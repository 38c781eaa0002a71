"""Gives the workers the script's logging setup: its levels, and its handlers for standard streams and files."""

import contextlib
import fcntl
import logging
import os
import pickle
import sys
from collections.abc import Container
from dataclasses import dataclass

import cloudpickle


@dataclass
class _Handler:
    #: The name of a stream of `sys`, or an absolute path.
    target: str
    level: int
    #: Pickles, in which `None` stands for what cannot be pickled.
    formatter: bytes
    filters: list[bytes]


@dataclass
class LoggerSetup:
    name: str
    level: int
    propagates: bool
    handlers: list[_Handler]


_applied: list[LoggerSetup] = []
_added: list[tuple[logging.Logger, logging.Handler]] = []


def _describe(handler: logging.Handler) -> _Handler:
    """Any other handler becomes one for standard error, so that no record is lost."""
    target = "stdout" if getattr(handler, "stream", None) is sys.stdout else "stderr"
    if isinstance(handler, logging.FileHandler):
        target = handler.baseFilename
        if "a" not in handler.mode:
            _append_only(handler)
    return _Handler(target, handler.level, _pickled(handler.formatter), list(map(_pickled, handler.filters)))


def _pickled(value: object) -> bytes:
    with contextlib.suppress(Exception):
        return bytes(cloudpickle.dumps(value))
    return pickle.dumps(None)


def _append_only(handler: logging.FileHandler) -> None:
    """In the mode "w", the script would write over the records of its workers."""
    with handler.lock or contextlib.nullcontext(), contextlib.suppress(OSError, ValueError):
        handler.stream = handler.stream or handler._open()
        fcntl.fcntl(handler.stream, fcntl.F_SETFL, fcntl.fcntl(handler.stream, fcntl.F_GETFL) | os.O_APPEND)


def describe(own_modules: Container[str]) -> list[LoggerSetup]:
    named = [it for it in list(logging.root.manager.loggerDict.values()) if isinstance(it, logging.Logger)]
    setups = []
    for logger in [logging.root, *named]:
        # A library adds its own handlers when the worker imports it.
        package = logger.name.partition(".")[0]
        is_own = package == "__main__" or package in own_modules or package not in sys.modules
        handlers = [_describe(it) for it in logger.handlers if is_own and not isinstance(it, logging.NullHandler)]
        if logger.level or handlers:
            setups.append(LoggerSetup(logger.name, logger.level, logger.propagate, handlers))
    return setups


def apply(setups: list[LoggerSetup]) -> None:
    if setups == _applied:
        return
    while _added:
        logger, handler = _added.pop()
        logger.removeHandler(handler)
        handler.close()
    _applied[:] = setups
    for setup in setups:
        logger = logging.getLogger(setup.name)
        logger.setLevel(setup.level)
        for wanted in [] if logger.handlers else setup.handlers:
            if wanted.target in ("stdout", "stderr"):
                handler = logging.StreamHandler(getattr(sys, wanted.target))
            else:
                handler = logging.FileHandler(wanted.target, encoding="utf-8", delay=True)
            handler.setLevel(wanted.level)
            handler.setFormatter(pickle.loads(wanted.formatter))
            handler.filters = [it for it in map(pickle.loads, wanted.filters) if it is not None]
            logger.addHandler(handler)
            logger.propagate = setup.propagates
            _added.append((logger, handler))
