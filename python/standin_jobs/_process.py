"""What a job does to the process of its script: it identifies it, restarts it, and sets its exit status."""

import contextlib
import hashlib
import os
import select
import signal
import socket
import stat
import sys
import traceback
from types import TracebackType
from typing import NoReturn

from ._errors import TASK_FAILED_STATUS, JobError, TaskFailed
from ._modules import is_installed

# A restart needs these as they were before the script changed them.
_ENVIRONMENT = dict(os.environ)
_DIRECTORY = os.getcwd()
_ARGUMENTS = list(sys.orig_argv)
_previous_hook = sys.excepthook


def is_interactive() -> bool:
    return hasattr(sys, "ps1") or "ipykernel" in sys.modules


def is_notebook() -> bool:
    return getattr(getattr(sys.modules.get("ipykernel.kernelapp"), "IPKernelApp", None), "_instance", None) is not None


def notebook_name() -> str:
    """Empty unless Jupyter or VS Code has said it."""
    return str(getattr(sys.modules["__main__"], "__vsc_ipynb_file__", "") or os.environ.get("JPY_SESSION_NAME", ""))


def moved_directory() -> str:
    """The working directory, relative to the one in which the script has started."""
    return os.path.relpath(os.getcwd(), _DIRECTORY)


def identity() -> tuple[str, str]:
    """The path that names the job, and a digest of the script's arguments. Jobs store both."""
    main, arguments = sys.modules["__main__"], sys.argv[1:]
    if getattr(main, "__spec__", None) is not None and main.__spec__ is not None and main.__spec__.name != "__main__":
        program = os.path.join(_DIRECTORY, main.__spec__.name.removesuffix(".__main__"))
    elif os.path.exists(path := getattr(main, "__file__", None) or ""):
        program = os.path.normpath(os.path.join(_DIRECTORY, path))
    else:
        # The code of `python -c` is among the interpreter's arguments.
        program, arguments = os.path.join(_DIRECTORY, "python"), _ARGUMENTS[1:]
    return program, hashlib.sha256(b"".join(os.fsencode(argument) + b"\0" for argument in arguments)).hexdigest()


def open_standard_streams() -> None:
    """Otherwise a socket of the job would take the place of a closed one."""
    while (descriptor := os.open(os.devnull, os.O_RDWR)) <= 2:
        os.set_inheritable(descriptor, True)
    os.close(descriptor)


def report(text: str) -> None:
    """Prints to the standard error. A broken one must neither hide an error nor change the exit status."""
    try:
        if sys.stderr is not None:
            print(text, file=sys.stderr, flush=True)
    except OSError:
        with contextlib.suppress(Exception), open(os.devnull, "wb") as nothing:
            os.dup2(nothing.fileno(), sys.stderr.fileno())
    except Exception:
        # The script may have replaced the stream with any object.
        pass


def flush() -> None:
    for stream in (sys.stdout, sys.stderr):
        # This runs after every task, and `contextlib.suppress` takes longer than a tiny one.
        try:
            stream.flush()
        except (OSError, ValueError, AttributeError):
            continue


def _reset_input() -> None:
    """Keeps the next run from taking the rest of the standard input for all of it."""
    mode = os.fstat(0).st_mode
    if stat.S_ISREG(mode):
        os.lseek(0, 0, os.SEEK_SET)
    elif (stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode)) and select.select([0], [], [], 0)[0]:
        # Reading from an unconnected socket fails.
        os.dup2(socket.socket(socket.AF_UNIX).detach(), 0)


def _refuse_input_pipes() -> None:
    """A shell substitutes a path for `<(...)`. Its link has the permissions with which the descriptor was opened."""
    for argument in _ARGUMENTS:
        path = argument.rpartition("=")[2]
        with contextlib.suppress(OSError):
            if stat.S_ISFIFO(os.stat(path).st_mode) and not os.lstat(path).st_mode & stat.S_IWUSR:
                why = f"its argument {path} is a pipe, which cannot be read again; pass a file instead"
                abort(JobError(f"cannot restart the script: {why}"))


def restart() -> NoReturn:
    """Runs the script again, because it has seen results that a recovery has rolled back. Any thread can call it."""
    flush()
    _refuse_input_pipes()
    try:
        with contextlib.suppress(OSError):
            _reset_input()
        os.chdir(_DIRECTORY)
        os.execve(sys.executable, [sys.executable, *_ARGUMENTS[1:]], _ENVIRONMENT)
    except OSError as error:
        abort(JobError(f"cannot restart the script: {error}"))


def abort(error: JobError) -> NoReturn:
    report(f"Error: {error}")
    flush()
    os._exit(error.exit_status)


def _on_uncaught(kind: type[BaseException], error: BaseException, frames: TracebackType | None) -> None:
    if is_interactive() or sys.flags.inspect or not isinstance(error, (JobError, TaskFailed, KeyboardInterrupt)):
        _previous_hook(kind, error, frames)
    elif not isinstance(error, (JobError, TaskFailed)):
        sys.exit(128 + signal.SIGINT)
    else:
        own = os.path.dirname(__file__)
        calls = [call for call in traceback.extract_tb(frames) if os.path.dirname(call.filename) != own]
        # The call may have passed through a library such as joblib.
        calls = [call for call in calls if not is_installed(call.filename)] or calls
        place = f" ({calls[-1].filename}, line {calls[-1].lineno})" if calls else ""
        report(f"Error{place}: {error}")
        sys.exit(error.exit_status if isinstance(error, JobError) else TASK_FAILED_STATUS)


def set_exit_statuses() -> None:
    """Gives the errors of a job their exit statuses, if nothing catches them."""
    global _previous_hook
    if sys.excepthook is not _on_uncaught:
        _previous_hook, sys.excepthook = sys.excepthook, _on_uncaught
