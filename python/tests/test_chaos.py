"""Random faults on real processes. TESTED_SEEDS=A..B selects other seeds."""

import contextlib
import hashlib
import os
import random
import signal
import time
from pathlib import Path

import pytest
from harness import Cluster, Site, seeds, wait_until

MACHINES = 3
STAGES = 4
TASKS = 40
STEPS = 20
FAULTS = ["wipe", "kill script", "kill peer", "kill worker", "terminate", "freeze", "kill all"]

#: A result depends on every step, and on all results of the previous stage. Some values exceed what a record holds.
#: It also depends on each kind of state that a restore must reproduce, and on an input that every task changes.
SCRIPT = f"""
    import enum, hashlib
    Parity = enum.Enum("Parity", dict(EVEN=0, ODD=1, FIRST=0))
    OFFSET = 0
    def meter(total=0):
        def add(amount):
            nonlocal total
            total += amount + OFFSET
        return add, lambda: total
    def digest(*words):
        return hashlib.sha256(" ".join(map(str, words)).encode()).hexdigest()
    def chain(task):
        global OFFSET
        name, n, text, common = task
        log("starts", name, os.getpid())
        common.append(n)
        grid = np.zeros((2, 2), int, order="F")
        initial = 0, text, meter(), digest, Parity["FIRST"], grid, [grid], TABLE[n : n + 2], b""
        first, text, (add, total), mix, parity, grid, layers, row, _ = standin.restore(initial)
        for step in range(first, {STEPS}):
            time.sleep(0 if os.path.exists("go") else 0.03)
            OFFSET = n * step
            add(1)
            grid[1, 0] += row[1]
            state = total(), layers[0].ravel("K")[1], mix is digest, parity is Parity.ODD, sum(common)
            text, parity = mix(name, step, text, *state, TABLE.flags.writeable), Parity(1 - parity.value)
            must_fail = f"{{name}}:{{step}}" in os.environ["FAILING_STEPS"].split()
            ballast = os.urandom(100_000 * (step % 2))
            standin.save((step + 1, text, (add, total), mix, parity, grid, layers, row, ballast), force=must_fail)
            if must_fail:
                raise OSError("an injected fault")
        return text, os.urandom(100_000 * (text < "4"))
    with standin.start() as job:
        log("joined", os.getpid())
        # An earlier import would delay every restart.
        import numpy as np
        TABLE = np.arange(300_000)[::2]
        text, common = "", [0] * 3000
        for stage in range({STAGES}):
            texts = [""] * {TASKS}
            for n, (result, _) in job.results(
                chain, [(f"{{stage}}.{{n}}", n, text, common) for n in range({TASKS})], concurrency=1, attempts=100
            ):
                log("received", f"{{stage}}.{{n}}")
                texts[n] = result
            text = hashlib.sha256("".join(texts).encode()).hexdigest()
        wait_for("go")
        print(job.finish(text))
"""


def reference_step(stage: int, n: int, step: int, text: str) -> str:
    """Uses formulas in place of the task's state."""
    total, cell = step + 1 + n * step * (step + 1) // 2, 2 * (n + 1) * (step + 1)
    words = f"{stage}.{n} {step} {text} {total} {cell} True {step % 2 == 1} {n} False"
    return hashlib.sha256(words.encode()).hexdigest()


def reference() -> str:
    text = ""
    for stage in range(STAGES):
        texts = [text] * TASKS
        for step in range(STEPS):
            texts = [reference_step(stage, n, step, old) for n, old in enumerate(texts)]
        text = hashlib.sha256("".join(texts).encode()).hexdigest()
    return text


def parent_of(pid: int) -> int | None:
    with contextlib.suppress(OSError):
        return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1])
    return None


def kill(site: Site, pid: int, number: signal.Signals = signal.SIGKILL) -> None:
    if pid in site.survivors():
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)


def inject(cluster: Cluster, fault: str, at: int, pause: float) -> None:
    """Injects a fault into one machine, and starts it again if it has ended."""
    site, machine = cluster.site, cluster.machines[at]
    (peer,) = (pid for pid in site.survivors() if parent_of(pid) == machine.child.pid)
    if fault == "kill worker":
        for pid in {int(line.split()[1]) for line in site.lines("starts")}:
            if parent_of(pid) == peer:
                kill(site, pid)
        return
    if fault == "freeze":
        machine.signal_group(signal.SIGSTOP)
        time.sleep(pause)
        machine.signal_group(signal.SIGCONT)
        return
    if fault == "wipe":
        cluster.destroy(at)
    elif fault == "kill peer":
        kill(site, peer)
    else:
        kill(site, machine.child.pid, signal.SIGTERM if fault == "terminate" else signal.SIGKILL)
    wait_until("the machine has ended", lambda: machine.child.poll() is not None and peer not in site.survivors())
    cluster.start(at)


@pytest.mark.parametrize("seed", seeds())
def test_random_faults_cause_no_wrong_result_and_lose_no_finished_task(site: Site, seed: int) -> None:
    site.write(SCRIPT)
    generator, steps = random.Random(seed), random.Random(seed).sample(range(STEPS - 1), 3)
    # These tasks restore their progress even if the other faults interrupt none.
    failing = " ".join(f"0.{n}:{step}" for n, step in enumerate(steps, MACHINES))
    cluster = Cluster(site, MACHINES, FAILING_STEPS=failing, OPENBLAS_NUM_THREADS="1")
    cluster.start()
    machines = cluster.machines.values()
    wait_until("a task has finished", lambda: site.lines("received"))
    for fault in generator.sample(FAULTS, len(FAULTS)):
        wait_until("all have joined", lambda: {str(m.child.pid) for m in machines} <= set(site.lines("joined")))
        # A disk must not be lost while it has the only copy of a value.
        wait_until("the cluster is healthy", lambda: cluster.command("status").child.wait() == 0)
        time.sleep(generator.random())
        if fault != "kill all":
            inject(cluster, fault, generator.randrange(MACHINES), pause=4 * generator.random())
            continue
        for machine in machines:
            machine.signal_group(signal.SIGKILL)
        wait_until("all have ended", lambda: all(m.child.poll() for m in machines))
        wait_until("no process is left", lambda: not site.survivors())
        finished, earlier_starts = set(site.lines("received")), len(site.lines("starts"))
        cluster.start()
    site.touch("go")
    assert cluster.exits(0) == reference() + "\n"
    assert not finished & {line.split()[0] for line in site.lines("starts")[earlier_starts:]}
