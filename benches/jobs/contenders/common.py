"""What Ray and Dask share: the tasks, the machines and the steps. work.rs defines the same tasks for standin."""

import contextlib
import json
import os
import shutil
import sys
import tempfile
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np
import psutil

MACHINES = 3
PARTS = 6
MODULUS = 1_000_000_007
TASK_SECONDS = 0.1
PAUSE_SECONDS = 2.5
COUNT = 7
# The machine that is killed.
VICTIM = 1


def square(n: int) -> int:
    return n * n


def slow_square(n: int) -> int:
    time.sleep(TASK_SECONDS)
    return n * n


def long_task(pid_file: str, steps: int) -> int:
    Path(pid_file).write_text(str(os.getpid()))
    for _ in range(steps):
        time.sleep(TASK_SECONDS)
    return steps


def advance(part: int, state: int) -> int:
    return (state * (part + 2) + 1) % MODULUS


def block(number: int, words: int) -> np.ndarray:
    """Incompressible data, from the SplitMix64 generator."""
    x = np.arange(number * words, (number + 1) * words, dtype=np.uint64)
    x *= np.uint64(0x9E3779B97F4A7C15)
    x ^= x >> np.uint64(30)
    x *= np.uint64(0xBF58476D1CE4E5B9)
    x ^= x >> np.uint64(27)
    x *= np.uint64(0x94D049BB133111EB)
    x ^= x >> np.uint64(31)
    return x


def split(source: int, words: int) -> tuple[np.ndarray, ...]:
    return tuple(block(source * PARTS + target, words) for target in range(PARTS))


def merge(*blocks: np.ndarray) -> int:
    return sum(int(words.sum()) for words in blocks) % 2**64 % MODULUS


def checksum(results: Sequence[int]) -> int:
    """Depends on the order of the results."""
    return sum((index + 1) * result for index, result in enumerate(results)) % MODULUS


class Counter:
    def __init__(self) -> None:
        self.count = 0

    def add(self, n: int) -> int:
        self.count += n
        return self.count


class Machine:
    """An empty data directory, and the processes that `start` starts in it."""

    def __init__(self, start: Callable[[str], list[int]]) -> None:
        self.directory = tempfile.mkdtemp(prefix="")
        self.pids = start(self.directory)

    def processes(self) -> list[psutil.Process]:
        roots = [psutil.Process(pid) for pid in self.pids]
        return roots + [child for root in roots for child in root.children(recursive=True)]

    def pause(self) -> None:
        processes = self.processes()
        for process in processes:
            with contextlib.suppress(psutil.NoSuchProcess):
                process.suspend()
        time.sleep(PAUSE_SECONDS)
        for process in processes:
            with contextlib.suppress(psutil.NoSuchProcess):
                process.resume()

    def kill(self) -> float:
        """Sends SIGKILL to the processes and their descendants, removes the directory, and returns the time."""
        processes = self.processes()
        killed = time.perf_counter()
        for process in processes:
            with contextlib.suppress(psutil.NoSuchProcess):
                process.kill()
        shutil.rmtree(self.directory, ignore_errors=True)
        return killed


class Cluster(ABC):
    """A coordinator, which is never killed, and machines with one task slot each."""

    def __init__(self) -> None:
        self.machines = [self.start_machine(index) for index in range(MACHINES)]

    @abstractmethod
    def start_machine(self, index: int) -> Machine: ...

    @abstractmethod
    def wait_for_machines(self) -> None:
        """Waits until exactly the current machines are members, and each has loaded the tasks' code."""

    @abstractmethod
    def map(self, task: Callable[[int], int], inputs: range) -> list[int]: ...

    @abstractmethod
    def long_task(self, pid_file: str, steps: int) -> int: ...

    @abstractmethod
    def round(self, state: int) -> list[int]: ...

    @abstractmethod
    def shuffle(self, words: int) -> list[int]: ...

    @abstractmethod
    def counter(self, machine: int) -> Callable[[int], int | None]:
        """Creates a counter on a machine, and returns its `add`, which returns None if the counter is gone."""

    def replace_victim(self) -> float:
        """Kills a machine, starts an empty one, and returns the time of the kill."""
        killed = self.machines[VICTIM].kill()
        self.machines[VICTIM] = self.start_machine(VICTIM)
        return killed

    def job(self, work: str, size: int) -> int:
        match work:
            case "tiny":
                return checksum(self.map(square, range(size)))
            case "rounds":
                state = 0
                for _ in range(size):
                    state = checksum(self.round(state))
                return state
            case "shuffle":
                return checksum(self.shuffle(size))
            case "slow":
                return checksum(self.map(slow_square, range(size)))
        raise ValueError(f"unknown work: {work}")

    def timed_job(self, work: str, size: int) -> tuple[float, int]:
        started = time.perf_counter()
        result = self.job(work, size)
        return time.perf_counter() - started, result

    def lose_worker(self, tasks: int) -> tuple[float, int]:
        with ThreadPoolExecutor() as pool:
            job = pool.submit(self.timed_job, "slow", tasks)
            time.sleep((tasks // MACHINES // 3 + 0.5) * TASK_SECONDS)
            self.replace_victim()
            return job.result()

    def long_job(self, steps: int, is_paused: bool) -> tuple[float, int]:
        with ThreadPoolExecutor() as pool, tempfile.NamedTemporaryFile("r") as pid_file:
            started = time.perf_counter()
            job = pool.submit(self.long_task, pid_file.name, steps)
            if is_paused:
                time.sleep(steps * 2 // 3 * TASK_SECONDS)
                busy = psutil.Process(int(pid_file.read()))
                next(machine for machine in self.machines if busy in machine.processes()).pause()
            result = job.result()
            return time.perf_counter() - started, result

    def recover_worker(self, pause_milliseconds: int) -> tuple[float, int | None]:
        add = self.counter(VICTIM)
        if add(COUNT) != COUNT:
            raise RuntimeError("the counter is wrong before the kill")
        time.sleep(pause_milliseconds / 1000)
        killed = self.replace_victim()
        result = add(0)
        return time.perf_counter() - killed, result

    def measure(self, work: str, size: int) -> tuple[float, int | None]:
        self.wait_for_machines()
        if work == "lose-worker":
            return self.lose_worker(size)
        if work in ("long", "pause-worker"):
            return self.long_job(size, is_paused=work == "pause-worker")
        if work == "recover-worker":
            return self.recover_worker(size)
        return self.timed_job(work, size)

    def run(self) -> None:
        """Runs the steps in the first argument, and appends a line for each to the file in the second."""
        with open(sys.argv[2], "a") as records:
            for step in json.loads(sys.argv[1]):
                seconds, result = self.measure(step["work"], step["size"])
                print(json.dumps({"seconds": seconds, "result": result}), file=records, flush=True)
