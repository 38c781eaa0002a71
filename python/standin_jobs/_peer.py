"""The `standin` process that takes part in the cluster for this script."""

import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
import threading
import weakref
from collections.abc import Callable, Iterator, Mapping
from typing import BinaryIO

from . import _frames, _process
from ._errors import JobError
from ._forks import on_fork
from ._signals import StopSignals
from ._version import __version__

#: The peer's exit status when the cluster is being restored from a savepoint.
RESTART_STATUS = 76
#: The seconds that a script has to notice the end of its peer, before it is ended too.
CLEANUP_GRACE = 5.0

_GREETING = b"H"
_REQUEST = b"Q"
_INTERRUPT = b"I"
_TERMINATE = b"T"
_QUIT = b"Z"
_WORKER = "import sys; sys.path[:] = sys.argv[1:]; from standin_jobs._worker import main; main()"

#: A fork of the script closes these, so that it neither uses the job nor keeps it alive.
_sockets: weakref.WeakSet[socket.socket] = weakref.WeakSet()
_peers: "weakref.WeakSet[Peer]" = weakref.WeakSet()


def _detach_fork() -> None:
    for link in list(_sockets):
        if link.fileno() >= 0:
            os.close(link.detach())
    for peer in _peers:
        peer.signals.uninstall()


on_fork(_detach_fork)


def command_path() -> str:
    path = os.path.join(os.path.dirname(os.path.abspath(__file__)), "bin", "standin")
    if not os.path.isfile(path):
        raise JobError(f"{path} does not exist; install the package with pip, instead of importing its source")
    return path


def _socket_pair() -> tuple[socket.socket, socket.socket]:
    ours, theirs = socket.socketpair()
    # The script may have set a default timeout.
    for link in (ours, theirs):
        link.setblocking(True)
        _sockets.add(link)
    return ours, theirs


class Peer:
    def __init__(self, keep: str | None, variables: Mapping[str, str], is_verbose: bool) -> None:
        """Returns when the job has started. Without settings, `keep` selects the directory that keeps the job."""
        self._keep = keep
        self._variables = variables
        self._is_verbose = is_verbose
        #: Whether the job has only this process, and the directory that the peer has chosen for it.
        self.is_alone = False
        self.directory = ""
        self._owner = os.getpid()
        self._is_closing = threading.Event()
        self._has_exited = threading.Event()
        self.signals = StopSignals(self._pass_on)
        #: Stages that stay open while the script unwinds after a signal, so that their tasks can save their progress.
        self.lingering: list[ResponseStream] = []
        while not self._start():
            pass
        _peers.add(self)
        self.signals.install()
        threading.Thread(target=self._watch, name="standin-peer", daemon=True).start()

    def _start(self) -> bool:
        """Returns false after a recovery. The script has seen nothing yet, so only the peer must start again."""
        self._control, theirs = _socket_pair()
        script, arguments = _process.identity()
        flags = subprocess._args_from_interpreter_flags()  # type: ignore[attr-defined]
        worker = [sys.executable, *flags, "-u", "-c", _WORKER, *(os.path.abspath(entry) for entry in sys.path)]
        options = [f"--package={__version__}", f"--script={script}", f"--arguments={arguments}"]
        if _process.is_notebook():
            # The arguments name the kernel's connection file. Earlier releases have stored them for `start`.
            options = [*options, "--notebook"] if self._keep is None else [*options[:2], "--arguments=", "--notebook"]
        if self._keep is not None:
            options.append(f"--keep={options[2]}\n{os.getcwd()}\n{self._keep}")
        if self._is_verbose:
            options.append("--verbose")
        self._control.sendall(_GREETING)
        # Ctrl-C in a notebook signals the whole group.
        is_apart = _process.is_interactive()
        with theirs:
            command = [command_path(), "python-peer", *options, "--", *worker]
            self._child = subprocess.Popen(
                command, stdin=theirs.fileno(), env=self._variables, start_new_session=is_apart
            )
        try:
            with self._control.makefile("rb") as source:
                frame = _frames.read(source)
            if frame.kind == _frames.DONE:
                self.is_alone, self.directory = bool(frame.number), os.fsdecode(frame.body)
                return True
            self._child.wait()
            raise JobError(frame.body.decode(), frame.number)
        except (EOFError, ConnectionError):
            self._control.close()
            if self._child.wait() == RESTART_STATUS:
                return False
            raise self._exit_error() from None
        except BaseException:
            self._child.kill()
            self._child.wait()
            self._control.close()
            raise

    def _exit_error(self) -> JobError:
        status = self._child.returncode
        if status == RESTART_STATUS:
            return JobError("the cluster is being restored from a savepoint; discard all results, and start again")
        if status < 0:
            return JobError(f"the job's standin process was killed by signal {-status}", 128 - status)
        return JobError(f"the job's standin process has exited with status {status}", status or 1)

    def _watch(self) -> None:
        """Acts on the end of the peer even if the script is busy with something else."""
        status = self._child.wait()
        is_unexpected = not (self._is_closing.is_set() or self.signals.received or _process.is_interactive())
        if is_unexpected and status == RESTART_STATUS:
            _process.restart()
        self._has_exited.set()
        if is_unexpected and not self._is_closing.wait(CLEANUP_GRACE):
            _process.abort(self._exit_error())

    def check(self) -> None:
        if os.getpid() != self._owner:
            raise JobError("a fork of the script cannot use its job")
        if self.signals.received:
            name = self.signals.received[0]
            raise JobError(f"stopped by {name.name}", 128 + name)
        if self._is_closing.is_set():
            raise JobError("the job has ended in this process; make all calls inside its `with` block, before `finish`")

    def lost(self) -> JobError:
        """Explains why the peer has closed a socket."""
        if self._has_exited.wait(CLEANUP_GRACE):
            return self._exit_error()
        return JobError("the job's standin process has dropped a request; it may have too many open files")

    def request(
        self, call: object, file: BinaryIO, step: int = 0, explain_end: Callable[[], BaseException] | None = None
    ) -> "ResponseStream":
        """Appends the call to the file, which has its data, and passes both to the peer.

        `step` is the number of the step that makes the call. `explain_end` says why the peer has dropped it.
        """
        self.check()
        self._drop_lingering()
        position = file.tell()
        _frames.write(file, b"Q", json.dumps(call).encode(), step)
        os.lseek(file.fileno(), position, os.SEEK_SET)
        ours, theirs = _socket_pair()
        # If the peer is gone, reading the answer reports that.
        with theirs, contextlib.suppress(ConnectionError):
            socket.send_fds(self._control, [_REQUEST], [theirs.fileno(), file.fileno()])
        return ResponseStream(self, ours, explain_end or self.lost)

    def _drop_lingering(self) -> None:
        while self.lingering:
            self.lingering.pop().drop()

    def is_closing(self) -> bool:
        return self._is_closing.is_set() or os.getpid() != self._owner

    def _send(self, command: bytes) -> None:
        with contextlib.suppress(ConnectionError):
            self._control.sendall(command)

    def _pass_on(self, name: signal.Signals) -> None:
        """A message, because the peer may have received the signal too, and a second one would kill it."""
        self._send(_INTERRUPT if name == signal.SIGINT else _TERMINATE)

    def close(self) -> None:
        """Lets the peer leave the cluster, and waits for that. A second signal kills it."""
        if self.is_closing():
            return
        self._is_closing.set()
        try:
            # The script may have handled a signal itself.
            self._send(_TERMINATE if self.lingering and not self.signals.received else _QUIT)
            if len(self.signals.received) < 2:
                self._has_exited.wait()
        except (KeyboardInterrupt, SystemExit):
            if len(self.signals.received) == 1:
                self._has_exited.wait()
            raise
        finally:
            self._child.kill()
            self._has_exited.wait()
            self.signals.uninstall()
            self._drop_lingering()
            self._control.close()


class ResponseStream(Iterator[_frames.Frame]):
    """The results and failures of one request. Closing it cancels the request."""

    def __init__(self, peer: Peer, link: socket.socket, explain_end: Callable[[], BaseException]) -> None:
        self._peer = peer
        self._explain_end = explain_end
        self._link = link
        self._source = link.makefile("rb")
        self._is_closed = False

    @property
    def is_closed(self) -> bool:
        return self._is_closed

    def __next__(self) -> _frames.Frame:
        if self._is_closed:
            raise StopIteration
        self._peer.check()
        try:
            frame = _frames.read(self._source)
        except (EOFError, ConnectionError, ValueError):
            # Another thread may have closed it.
            raise (StopIteration if self._is_closed else self._explain_end()) from None
        if frame.kind == _frames.ERROR:
            raise JobError(frame.body.decode().replace(_frames.LINE_SEPARATOR, "\n"), frame.number)
        if frame.kind == _frames.DONE:
            self.drop()
            raise StopIteration
        return frame

    def close(self) -> None:
        if self._is_closed:
            return
        is_exiting = isinstance(sys.exc_info()[1], (KeyboardInterrupt, SystemExit)) and not _process.is_interactive()
        if (is_exiting or self._peer.signals.received) and not self._peer.is_closing():
            self._is_closed = True
            self._peer.lingering.append(self)
        else:
            self.drop()

    def drop(self) -> None:
        self._is_closed = True
        with self._link, self._source, contextlib.suppress(OSError):
            # The peer closes its end after dropping the stage, so the next one cannot overlap with it.
            self._link.shutdown(socket.SHUT_WR)
            while not self._peer.is_closing() and self._source.read(1 << 16):
                pass
