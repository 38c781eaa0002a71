"""The benchmarks on Dask: a scheduler, and one worker with one thread for each machine."""

from . import common

# isort: split
import subprocess
import sys
import time
from collections.abc import Callable

import dask
import distributed

ADDRESS = "tcp://127.0.0.1:8786"


def start(*arguments: str) -> int:
    local = ["--host=127.0.0.1", "--no-dashboard", "--dashboard-address=127.0.0.1:0"]
    return subprocess.Popen([sys.executable, "-m", "dask", *arguments, *local]).pid


class Dask(common.Cluster):
    def __init__(self) -> None:
        start("scheduler", "--port=8786")
        super().__init__()
        self.client = distributed.Client(ADDRESS, timeout=120)

    def start_machine(self, index: int) -> common.Machine:
        options = ["--nthreads=1", "--no-nanny", "--memory-limit=0", f"--resources=machine-{index}=1"]
        return common.Machine(lambda directory: [start("worker", ADDRESS, *options, f"--local-directory={directory}")])

    def wait_for_machines(self) -> None:
        self.client.wait_for_workers(common.MACHINES)
        self.client.run(common.square, 0)

    def map(self, task: Callable[[int], int], inputs: range) -> list[int]:
        return list(self.client.gather(self.client.map(task, inputs, pure=False)))

    def long_task(self, pid_file: str, steps: int) -> int:
        return int(self.client.submit(common.long_task, pid_file, steps, pure=False).result())

    def round(self, state: int) -> list[int]:
        return list(self.client.gather(self.client.map(common.advance, range(common.PARTS), state=state, pure=False)))

    def shuffle(self, words: int) -> list[int]:
        split = dask.delayed(common.split, nout=common.PARTS)
        by_source = [split(source, words) for source in range(common.PARTS)]
        return list(dask.compute(*(dask.delayed(common.merge)(*blocks) for blocks in zip(*by_source, strict=True))))

    def counter(self, machine: int) -> Callable[[int], int | None]:
        future = self.client.submit(common.Counter, actor=True, resources={f"machine-{machine}": 1})

        def add(n: int) -> int | None:
            # A call can fail before the scheduler has decided the actor's fate, which the future reports.
            while future.status != "error":
                try:
                    return int(future.result().add(n).result(timeout=1))
                except (OSError, RuntimeError):
                    time.sleep(0.01)
            return None

        return add


if __name__ == "__main__":
    Dask().run()
