"""Gives the workers the script's logging setup: its levels, and its handlers for standard streams and files."""

import logging
import sys
from dataclasses import dataclass
from typing import Any


@dataclass
class _Handler:
    #: The name of a stream of `sys`, or an absolute path.
    target: str
    level: int
    #: The arguments of its formatter.
    layout: tuple[Any, ...] | None


@dataclass
class LoggerSetup:
    name: str
    level: int
    propagates: bool
    handlers: list[_Handler]


_STYLES: dict[type, str] = {logging.StrFormatStyle: "{", logging.StringTemplateStyle: "$"}
_applied: list[LoggerSetup] = []
_added: list[tuple[logging.Logger, logging.Handler]] = []


def _describe(handler: logging.Handler) -> _Handler:
    """Any other handler becomes one for standard error, so that no record is lost."""
    target = "stdout" if getattr(handler, "stream", None) is sys.stdout else "stderr"
    target = handler.baseFilename if isinstance(handler, logging.FileHandler) else target
    own = handler.formatter
    if type(own) is not logging.Formatter:
        return _Handler(target, handler.level, None)
    return _Handler(target, handler.level, (own._fmt, own.datefmt, _STYLES.get(type(own._style), "%"), False))


def describe() -> list[LoggerSetup]:
    named = [it for it in list(logging.root.manager.loggerDict.values()) if isinstance(it, logging.Logger)]
    setups = []
    for logger in [logging.root, *named]:
        # A library adds its own handlers when the worker imports it.
        is_own = logger.name == "__main__" or logger.name.partition(".")[0] not in sys.modules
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
            if wanted.layout:
                handler.setFormatter(logging.Formatter(*wanted.layout))
            logger.addHandler(handler)
            logger.propagate = setup.propagates
            _added.append((logger, handler))
