"""The options of a stage, and their checks."""

import inspect
import math
from collections.abc import Callable, Collection, Iterable
from typing import Any, TypedDict


class StageOptions(TypedDict, total=False):
    """The keyword arguments of `Job.map`, `Job.results` and `Job.once`."""

    #: The name of the stage. By default, that of the function.
    name: str | None
    #: The number of tasks that run at a time on this machine. By default, one per core, or as many as its GPUs allow.
    concurrency: int | None
    #: The number of errors or timeouts without new progress after which a task has failed. By default 3.
    attempts: int | None
    #: The seconds that each attempt may take. By default, there is no limit.
    timeout: float | None
    #: The seconds that a task has to reach its next `save` when it should stop.
    grace_period: float | None
    #: The least seconds between two replications of a task's progress. By default, that depends on its size.
    save_interval: float | None
    #: The number of GPUs that each task needs.
    gpus: int | None
    #: The number of cores that each task needs, and of the threads that NumPy and OpenMP use in it.
    cores: int | None
    #: The memory that each task needs: in bytes, or as in "4G".
    memory: int | str | None
    #: Called with `initargs` in each worker, before its first task.
    initializer: Callable[..., object] | None
    initargs: Iterable[object]
    #: Returns what identifies an input, between processes and between runs. By default, the input.
    key: Callable[[Any], object] | None
    #: The names of the function's variables that affect no result, such as a time or a host name.
    ignore: Collection[str]
    #: Only for `start`: whether a lambda or `partial` must bind the same simple values in every run. By default true.
    check_bindings: bool


def checked_count(name: str, value: int | None, lowest: int, highest: int) -> int | None:
    if value is None:
        return None
    if isinstance(value, bool) or not hasattr(value, "__index__") or not lowest <= value <= highest:
        raise ValueError(f"{name} must be an integer from {lowest} to {highest}, not {value!r}")
    return int(value)


def _milliseconds(name: str, seconds: float | None) -> int | None:
    if seconds is None:
        return None
    if not hasattr(seconds, "__float__") or not 0 < seconds <= 1e9:
        raise ValueError(f"{name} must be a number of seconds above 0, or None, not {seconds!r}")
    return math.ceil(seconds * 1000)


def variable_names(ignore: Collection[str]) -> list[str]:
    names = [ignore] if isinstance(ignore, str) else list(ignore)
    if not all(isinstance(name, str) for name in names):
        raise TypeError('`ignore` takes the names of variables, as in ignore=["STARTED"]')
    return names


def check_function(function: object) -> None:
    if not callable(function):
        raise TypeError(f"the first argument must be a function, not {type(function).__name__}")
    if inspect.iscoroutinefunction(function):
        raise TypeError("a task cannot be an `async def`; pass a function that calls it with `asyncio.run`")


def stage_call(function: object, options: StageOptions, retry_failed: int) -> dict[str, object]:
    if unknown := options.keys() - StageOptions.__annotations__.keys():
        raise TypeError(f"unknown option {min(unknown)!r}; the options are {', '.join(StageOptions.__annotations__)}")
    check_function(function)
    return {
        "concurrency": checked_count("concurrency", options.get("concurrency"), 0, 65535),
        "attempts": checked_count("attempts", options.get("attempts"), 1, 1_000_000),
        "timeout_ms": _milliseconds("timeout", options.get("timeout")),
        "grace_ms": _milliseconds("grace_period", options.get("grace_period")),
        "save_interval_ms": _milliseconds("save_interval", options.get("save_interval")),
        "gpus": checked_count("gpus", options.get("gpus"), 0, 65535) or 0,
        "cores": checked_count("cores", options.get("cores"), 1, 65535) or 0,
        "memory": None if (memory := options.get("memory")) is None else str(memory),
        "retry_failed": checked_count("retry_failed", retry_failed, 0, 1000) or 0,
    }
