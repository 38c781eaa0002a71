"""SIGINT and SIGTERM, which make the peer leave the cluster, and unwind the script."""

import signal
import threading
import time
from collections.abc import Callable
from types import FrameType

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
        #: A signal that is recorded, but has not unwound the script yet.
        self._postponed: int | None = None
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

    def _record(self, name: signal.Signals) -> bool:
        """Returns false for a duplicate."""
        if self.received == [name] and time.monotonic() - self._received_at < DUPLICATE_WINDOW:
            return False
        # The duplicate can interrupt this handler, so the time must be set first.
        self._received_at = time.monotonic()
        self.received.append(name)
        if len(self.received) == 1:
            self._on_first(name)
        return True

    def _handle(self, number: int, frame: FrameType | None) -> None:
        if number != self._postponed and not self._record(signal.Signals(number)):
            return
        self._postponed = number
        if not postpone_if_forking(number, frame):
            # This may be the duplicate of a postponed signal, whose resend is still to come.
            self._received_at = time.monotonic()
            self._postponed = None
            raise KeyboardInterrupt if number == signal.SIGINT else SystemExit(128 + number)
