"""The exceptions of the package."""

import re
import reprlib
from typing import Any

TASK_FAILED_STATUS = 70
#: Tells a supervisor that a restart would not help.
REFUSED_STATUS = 78


class JobError(Exception):
    """The job cannot continue in this process. If nothing catches it, the script exits with `exit_status`."""

    __module__ = "standin_jobs"

    def __init__(self, message: str, exit_status: int = 1) -> None:
        super().__init__(message)
        self.exit_status = exit_status


class TaskFailed(Exception):
    """A task has used all its attempts. The message has the stage, the machine and the traceback.

    It is not a `JobError`, because the job can continue. If nothing catches it, the job fails.
    """

    __module__ = "standin_jobs"
    #: The traceback in the task, of which `reason` has at most 1 KiB.
    _traceback = ""

    def __init__(self, index: int, input: object, reason: str) -> None:
        super().__init__(index, input, reason)
        self.index = index
        self.input = input
        self.reason = reason
        # Under joblib, the original exception may have attributes with those names.
        self._parts = index, input, reason

    @property
    def exception(self) -> BaseException | None:
        """What the last attempt has raised. It is `None` after a timeout or a crash.

        If it is unpicklable, or needs more than about 3 KiB with its traceback when compressed, only its type and the
        start of its message are kept.
        """
        return self.__cause__

    def __reduce__(self) -> tuple[Any, ...]:
        """Jobs store the keys of failures, so the pickle stays that of earlier releases."""
        state = {name: value for name, value in vars(self).items() if name not in ("_traceback", "_parts")}
        return TaskFailed, (self.index, self.input, self.reason), state

    def __str__(self) -> str:
        short = reprlib.Repr()
        short.maxstring = short.maxother = 200
        index, input, reason = self._parts
        reason = re.sub(r'^(stage ".*?"), input ".*?": ', r"\1, ", reason, count=1)
        place, has_traceback, _ = reason.partition(": Traceback (most recent call last)")
        if has_traceback and self._traceback:
            reason = f"{place}:\n{self._traceback}"
        # An address differs between the processes, whose errors would then all be shown.
        shown = re.sub(r" at 0x[0-9a-f]+>", ">", short.repr(input))
        text = f"task {index} with the input {shown} failed: {reason}"
        return "".join(c if c.isprintable() or c == "\n" else repr(c)[1:-1] for c in text)


class Permanent(Exception):
    """Raise it in a task to fail that task without a retry."""

    __module__ = "standin_jobs"


class Cancelled(BaseException):
    """`save` raises it when the task should stop. Let it propagate."""

    __module__ = "standin_jobs"
