"""SIGINT and SIGTERM, which make the peer leave the cluster, and unwind the script."""

import signal
import threading
import time
from collections.abc import Callable

from ._forks import postpone_if_forking
from ._process import is_interactive

#: `timeout`, Slurm and uv can deliver a signal twice. Within these seconds, that is one request.
DUPLICATE_WINDOW = 0.5

_DEFAULTS = {signal.SIGINT: signal.default_int_handler, signal.SIGTERM: signal.SIG_DFL}


class StopSignals:
    """Leaves the script's own handlers in place. In an interactive session, Ctrl-C only cancels the current call."""

    def __init__(self, on_first: Callable[[signal.Signals], None]) -> None:
        self._on_first = on_first
        self._received_at = 0.0
        self.received: list[signal.Signals] = []

    def install(self) -> None:
        if threading.current_thread() is threading.main_thread() and not is_interactive():
            for number, default in _DEFAULTS.items():
                if signal.getsignal(number) == default:
                    signal.signal(number, self._handle)

    def uninstall(self) -> None:
        if threading.current_thread() is threading.main_thread():
            for number, default in _DEFAULTS.items():
                if signal.getsignal(number) == self._handle:
                    signal.signal(number, default)  # type: ignore[arg-type]

    def _handle(self, number: int, _frame: object) -> None:
        if postpone_if_forking(number):
            return
        name = signal.Signals(number)
        if self.received == [name] and time.monotonic() - self._received_at < DUPLICATE_WINDOW:
            return
        # The duplicate can interrupt this handler, so the time must be set first.
        self._received_at = time.monotonic()
        self.received.append(name)
        if len(self.received) == 1:
            self._on_first(name)
        raise KeyboardInterrupt if name == signal.SIGINT else SystemExit(128 + number)
