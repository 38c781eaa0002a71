"""The guarantees of a job when processes and machines die."""

import contextlib
import fcntl
import os
import signal
import time

import pytest
from harness import Cluster, Site, wait_until

COUNTING = """
    def count(n):
        step = standin.restore(0)
        log("starts", n, step, os.environ["MACHINE"])
        os.system("setsid sleep 600 &")
        while not os.path.exists("go"):
            time.sleep(0.02)
            step += 1
            log(f"steps-{n}", step)
            standin.save(step)
        return n * n
    with standin.start() as job:
        print(job.finish(job.map(count, range(TASKS), concurrency=1)))
"""


def test_a_lost_machine_costs_little_and_its_replacement_gets_the_result(site: Site) -> None:
    site.write(COUNTING.replace("TASKS", "3"))
    cluster = Cluster(site, 3)
    cluster.start()
    wait_until("all tasks have advanced", lambda: all(len(site.lines(f"steps-{n}")) >= 150 for n in range(3)))
    task, _, machine = site.lines("starts")[0].split()
    cluster.destroy(int(machine))
    cluster.start(int(machine))

    def resumed() -> list[int]:
        return [int(step) for n, step, _ in map(str.split, site.lines("starts")) if n == task][1:]

    wait_until("the task runs again", resumed)
    site.touch("go")
    assert cluster.exits(0) == "[0, 1, 4]\n"
    assert resumed()[0] >= 50


@pytest.mark.parametrize(
    ("number", "target"),
    [
        (signal.SIGINT, "group"),
        (signal.SIGINT, "script"),
        (signal.SIGTERM, "script"),
        (signal.SIGTERM, "all"),
        (signal.SIGTERM, "handler"),
    ],
)
def test_a_signal_repeats_nothing(site: Site, number: signal.Signals, target: str) -> None:
    handler = "    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))" if target == "handler" else ""
    site.write(handler + COUNTING.replace("TASKS", "1"))
    cluster = Cluster(site, 1)
    cluster.start()
    wait_until("the task has advanced", lambda: len(site.lines("steps-0")) >= 20)
    script = cluster.machines[0].child.pid
    for pid in {"group": [-script], "all": site.survivors()[::-1]}.get(target, [script]):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)
    cluster.exits(128 + number)
    assert "Traceback" not in cluster.machines[0].err
    site.touch("go")
    cluster.start()
    assert cluster.exits(0) == "[0]\n"
    assert site.lines("starts")[1].split()[1] == site.lines("steps-0")[-1]


def test_an_interrupt_that_uv_repeats_lets_a_slow_task_save(site: Site) -> None:
    job = site.run("""
        def work():
            log("started")
            wait_for("interrupted")
            time.sleep(0.5)
            try:
                standin.save(1)
            except standin.Cancelled:
                log("saved")
                raise
        with standin.start() as job:
            job.once(work, grace_period=5)
    """)
    wait_until("the task runs", lambda: site.lines("started"))
    job.signal_group(signal.SIGINT)
    time.sleep(0.02)
    job.child.send_signal(signal.SIGINT)
    site.touch("interrupted")
    job.exits(130)
    assert site.lines("saved")


def test_a_repeated_signal_counts_once_at_whichever_line_it_interrupts_the_handler(site: Site) -> None:
    job = site.run("""
        import contextlib, itertools
        from standin_jobs._signals import StopSignals
        for line in range(10):
            passed_on, lines = [], itertools.count()
            signals = StopSignals(passed_on.append)
            def trace(frame, event, _):
                if event == "line" and frame.f_code.co_name == "_handle" and next(lines) == line:
                    signals._handle(signal.SIGTERM, frame)
                return trace
            with contextlib.suppress(SystemExit):
                sys.settrace(trace)
                signals._handle(signal.SIGTERM, None)
            sys.settrace(None)
            print(len(signals.received), len(passed_on))
    """)
    assert job.exits(0) == "1 1\n" * 10


def test_the_death_of_the_script_ends_everything_although_a_fork_holds_its_sockets(site: Site) -> None:
    job = site.run("""
        import ctypes
        def work(_):
            log("started", subprocess.Popen(["setsid", "sleep", "600"]).pid)
            time.sleep(600)
        with standin.start() as job:
            # Python does not learn of this fork.
            if (fork := ctypes.PyDLL(None).fork()) == 0:
                ctypes.PyDLL(None).sleep(600)
            log("fork", fork)
            job.map(work, [0])
    """)
    wait_until("the task runs", lambda: site.lines("started"))
    job.child.kill()
    job.child.wait()
    fork = int(site.lines("fork")[0])
    wait_until("only the fork is left", lambda: site.survivors() == [fork])
    os.kill(fork, signal.SIGKILL)


def test_the_death_of_the_peer_ends_a_script_that_is_busy(site: Site) -> None:
    job = site.run("""
        with standin.start() as job:
            os.kill(job.once(os.getppid), signal.SIGKILL)
            time.sleep(600)
    """)
    job.exits(137, "killed by signal 9")


def test_after_a_segfault_and_a_fix_only_that_task_runs_again(site: Site) -> None:
    script = """
        def work(n):
            log("runs", n)
            if n == 5 and BUG:
                while len(set(open("runs"))) < 6:
                    time.sleep(0.01)
                import ctypes
                ctypes.string_at(0)
            return n
        with standin.start() as job:
            print(job.map(work, range(6)))
    """
    site.write(script.replace("BUG", "True"))
    cluster = Cluster(site, 3)
    cluster.start()
    cluster.exits(70, "segmentation fault")
    assert sorted(site.lines("runs")) == list("01234555")
    assert any("in work" in machine.err for machine in cluster.machines.values())
    site.write(script.replace("BUG", "False"))
    cluster.start()
    assert cluster.exits(0) == "[0, 1, 2, 3, 4, 5]\n"
    assert site.lines("runs")[8:] == ["5"]


def test_revise_and_retry_failed_repeat_only_what_they_name(site: Site) -> None:
    script = """
        def load(n):
            log("runs", "load", n)
            return 6 // (n + FIX)
        def double(n):
            log("runs", "double", n)
            return n * (1 + FIX)
        with standin.start() as job:
            if FIX:
                loaded = job.map(load, [1, 0], attempts=1, retry_failed=1)
            else:
                loaded = list(job.results(load, [1, 0], attempts=1))
            job.revise(FIX)
            doubled = job.map(double, [4])
            print(loaded, doubled) if FIX else job.fail("a bug")
    """
    cluster = Cluster(site, 1)
    site.write(script.replace("FIX", "0"))
    cluster.start()
    cluster.exits(70)
    site.write(script.replace("FIX", "1"))
    cluster.start()
    assert cluster.exits(0) == "[6, 6] [8]\n"
    assert site.lines("runs")[3:] == ["load 0", "double 4"]


def test_an_exit_inside_the_block_does_not_finish_the_job(site: Site) -> None:
    site.write("""
        with standin.start() as job:
            if not os.path.exists("go"):
                sys.exit(0)
            print(job.map(abs, [-1]))
    """)
    cluster = Cluster(site, 1)
    cluster.start()
    cluster.exits(0)
    site.touch("go")
    cluster.start()
    assert cluster.exits(0) == "[1]\n"


def test_a_recovery_restarts_a_script_that_has_seen_results_which_were_rolled_back(site: Site) -> None:
    site.write("""
        with standin.start() as job:
            early = job.once(lambda: os.urandom(8).hex(), name="early")
            log("early", early)
            wait_for("saved")
            late = job.once(lambda: os.urandom(8).hex(), name="late")
            log("late", late)
            wait_for("go")
            print(early, late)
    """)
    location = str(site.root / "savepoints")
    os.mkdir(location)
    cluster = Cluster(
        site,
        3,
        STANDIN_SAVEPOINTS=location,
        STANDIN_SAVEPOINT_EVERY="1h",
        STANDIN_RECOVER_AFTER="12s",
        RUN_BY_STANDIN="1",
    )
    cluster.start()
    wait_until("all have the first result", lambda: len(site.lines("early")) == 3)
    cluster.command("savepoint", "take").exits(0)
    site.touch("saved")
    wait_until("all have the second result", lambda: len(site.lines("late")) == 3)
    cluster.destroy(1, 2)
    cluster.start(1, 2)
    wait_until("all have it again", lambda: len(site.lines("late")) == 6)
    site.touch("go")
    assert cluster.exits(0).split() == [site.lines("early")[0], site.lines("late")[-1]]
    assert site.lines("late")[-1] != site.lines("late")[0]
    assert not any("previous job" in process.err for process in site.processes)


def test_a_second_job_is_refused_after_a_restart_during_which_the_lock_was_held(site: Site) -> None:
    site.write("""
        with standin.start() as job:
            print(job.finish(1))
    """)
    cluster = Cluster(site, 1, RUN_BY_STANDIN="1")
    lock = site.root / "disk-0" / "standin-job.lock"
    lock.parent.mkdir()
    lock.write_text("restarting")
    with lock.open() as held:
        fcntl.flock(held, fcntl.LOCK_SH)
        cluster.start()
        assert cluster.exits(0) == "1\n"
    cluster.start()
    assert cluster.exits(1, "has already finished one") == ""


def test_a_script_with_a_pipe_as_its_argument_is_not_restarted(site: Site) -> None:
    site.write("""
        from standin_jobs._process import restart
        print(open(sys.argv[1]).read(), end="")
        restart()
    """)
    assert site.spawn(["bash", "-c", "python job.py <(echo once)"]).exits(1, "is a pipe") == "once\n"
