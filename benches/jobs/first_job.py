"""A first job, in which one process dies of SIGKILL."""

import os
import signal

import standin_jobs as standin


def square(n: int) -> int:
    if n == 50 and not os.path.exists("killed"):
        os.mkdir("killed")
        os.kill(SCRIPT, signal.SIGKILL)
    return n * n


SCRIPT = os.getpid()
with standin.Job(ignore=["SCRIPT"]) as job:
    print(job.finish(sum(job.map(square, range(100)))))
