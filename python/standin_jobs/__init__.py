"""Python jobs that survive the loss of machines.

Every machine runs the same script. Its tasks run wherever a core is free, and every process receives all results::

    import standin_jobs as standin

    with standin.Job() as job:
        squares = job.map(lambda n: n * n, range(1000))
        print(job.finish(sum(squares)))
"""

from ._errors import Cancelled, JobError, Permanent, TaskFailed
from ._job import Job, Results, StageOptions, start
from ._task import report_progress, restore, save
from ._version import __version__

__all__ = [
    "Cancelled",
    "Job",
    "JobError",
    "Permanent",
    "Results",
    "StageOptions",
    "TaskFailed",
    "__version__",
    "report_progress",
    "restore",
    "save",
    "start",
]
