"""Python jobs that survive the loss of machines.

Every machine runs the same script. Its tasks run wherever a core is free, and every process receives all results::

    import standin_jobs as standin

    with standin.Job() as job:
        squares = job.map(lambda n: n * n, range(1000))
        print(job.finish(sum(squares)))
"""

from ._errors import Cancelled, JobError, Permanent, TaskFailed
from ._handles import Stored
from ._job import Job, Results, start
from ._options import StageOptions
from ._scopes import Break
from ._task import fetch, report_progress, restore, save, store
from ._version import __version__

__all__ = [
    "Break",
    "Cancelled",
    "Job",
    "JobError",
    "Permanent",
    "Results",
    "StageOptions",
    "Stored",
    "TaskFailed",
    "__version__",
    "fetch",
    "report_progress",
    "restore",
    "save",
    "start",
    "store",
]
