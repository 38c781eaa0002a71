"""Gives the script's definitions to the new interpreters that a task starts with `multiprocessing`.

They would normally import the script, which a worker has not run. A `Pool` waits forever if its process cannot find a
function, so they load the definitions from the stage's file instead.
"""

import multiprocessing.reduction
import os
import sys
from typing import Any

from ._stage_file import StageReader


def _load_on_demand(file: Any, names: list[str]) -> None:
    """The script's variables can be large, and a process that runs only a library's functions needs none of them."""
    main, descriptor = vars(sys.modules["__main__"]), file.detach()

    def load(name: str) -> object:
        if name not in names:
            raise AttributeError(f"module '__main__' has no attribute {name!r}")
        StageReader(descriptor).load_code()
        return main[name]

    # The start-up code of the interpreter has names of its own, such as `main`.
    for name in names:
        main.pop(name, None)
    main["__getattr__"] = load


class InheritedDefinitions:
    """An entry in the configuration that `multiprocessing` sends to each new process, before its target."""

    def __init__(self, descriptor: int, reader: StageReader) -> None:
        self._descriptor = descriptor
        self._reader: StageReader | None = reader
        os.set_inheritable(descriptor, False)
        vars(multiprocessing.current_process()).get("_config", {})[__name__] = self

    def __reduce__(self) -> tuple[Any, ...]:
        if self._reader is None or not self._reader.installed:
            return tuple, ()
        return _load_on_demand, (multiprocessing.reduction.DupFd(self._descriptor), self._reader.installed)

    def close(self) -> None:
        self._reader = None
        os.close(self._descriptor)
