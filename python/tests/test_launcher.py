"""`standin run` with a Python script."""

import contextlib
import os
import shutil
import signal
from pathlib import Path

import pytest
from harness import Process, Site, wait_until
from sshd import SSHD, Hosts

SCRIPT = """
    import helper
    def work(n):
        log("runs", n)
        return helper.FACTOR // (n + FIX)
    with standin.start() as job:
        print(sys.argv[1:], job.finish(job.map(work, [3, 2, 1, 0], attempts=3)))
"""


def test_a_failed_job_resumes_after_a_fix_and_is_named_after_its_script(site: Site) -> None:
    def run(*options: str) -> list[str]:
        return [site.command, "run", "-n", "3", *options, "--", "python", "job.py", "--peers", "x"]

    site.write("FACTOR = 6", "helper.py")
    site.write(SCRIPT.replace("FIX", "0"))
    site.spawn(run()).exits(70, "ZeroDivisionError", "--resume")
    assert "job.py" in site.spawn([site.command, "jobs"]).exits(0)
    before = len(site.lines("runs"))
    site.write(SCRIPT.replace("FIX", "1"))
    assert "['--peers', 'x'] [2, 3, 6, 6]\n" in site.spawn(run("--resume")).exits(0)
    assert site.lines("runs")[before:] == ["0"]


def test_a_restarted_wrapper_does_not_give_its_second_script_the_results_of_the_first(site: Site) -> None:
    site.write("""
        with standin.start() as job:
            print(job.map(abs, [-1]))
            log("ran", sys.argv[0])
            raise RuntimeError("after the output")
    """)
    shutil.copy(site.root / "job.py", site.root / "b.py")
    wrapper = "if [ -e ran ]; then python b.py; else python job.py; fi"
    run = site.spawn([site.command, "run", "-n", "1", "--", "sh", "-c", wrapper])
    run.exits(1, "restarting it", "with another program")
    assert site.lines("ran") == ["job.py"]


def test_a_resume_with_a_mistyped_parameter_runs_no_task_and_is_not_restarted(site: Site) -> None:
    def run(factor: int, *options: str) -> Process:
        site.write(f"""
            def scale(n, factor):
                log("factors", factor)
                assert os.path.exists("fixed")
                return n * factor
            with standin.start() as job:
                print(job.map(lambda n, factor={factor}: scale(n, factor), [1, 2], attempts=1))
        """)
        return site.spawn([site.command, "run", "-n", "3", *options, "--", "python", "job.py"])

    run(2).exits(70)
    site.touch("fixed")
    mistyped = run(22, "--resume")
    mistyped.exits(1, "check_bindings=False")
    assert "restarting" not in mistyped.err
    assert "[2, 4]\n" in run(2, "--resume").exits(0)
    assert set(site.lines("factors")) == {"2"}


def test_the_package_runs_the_command(site: Site) -> None:
    assert site.python("-m", "standin_jobs", "map", "--each", "n=1..2", "echo").exits(0) == "1\n2\n"


def write_counting_script(site: Site, interpreter: str, wheels: Path) -> list[str]:
    """Returns the end of the command line. With uv, only the script's own header provides the package."""
    site.write(f"""
        def count(n):
            step = standin.restore(0)
            log("{site.root}/starts", n, step, os.environ.get("MACHINE"))
            while not os.path.exists("{site.root}/go"):
                time.sleep(0.02)
                step += 1
                log(f"{site.root}/steps-{{n}}", step)
                standin.save(step)
            return n * n
        with standin.start() as job:
            print(job.finish(job.map(count, range(3), concurrency=1)))
    """)
    packages = site.variables.pop("PYTHONPATH")
    if interpreter == "python":
        return ["--env", f"PYTHONPATH={packages}", "--", "python", "job.py"]
    shutil.copytree(wheels, site.root / "wheels")
    script = site.root / "job.py"
    script.write_text('# /// script\n# dependencies = ["standin-jobs"]\n# ///\n' + script.read_text())
    return ["--send", "wheels", "--", "uv", "run", "--offline", "--no-index", "--find-links", "wheels", "job.py"]


def wait_for_steps(site: Site) -> None:
    wait_until("all tasks have advanced", lambda: all(len(site.lines(f"steps-{n}")) >= 150 for n in range(3)))


def test_a_uv_script_repeats_nothing_after_an_interruption(site: Site, wheels: Path) -> None:
    command = write_counting_script(site, "uv", wheels)
    first = site.spawn([site.command, "run", "-n", "3", *command])
    wait_for_steps(site)
    first.signal_group(signal.SIGINT)
    first.exits(130)
    site.touch("go")
    assert "[0, 1, 4]\n" in site.spawn([site.command, "run", "-n", "3", "--resume", *command]).exits(0)
    last_starts = {n: step for n, step, _ in map(str.split, site.lines("starts"))}
    assert last_starts == {n: site.lines(f"steps-{n}")[-1] for n in "012"}


def test_a_script_survives_chaos(site: Site, wheels: Path) -> None:
    command = write_counting_script(site, "python", wheels)
    run = site.spawn([site.command, "chaos", "--seed", "11", "--faults", "3", "--pause", "500ms", *command])
    wait_until("the faults have ended", lambda: "no more faults" in run.err)
    site.touch("go")
    assert "[0, 1, 4]\n" in run.exits(0, ": kill node-", ": freeze node-", ": destroy node-", "passed: 3 faults")


@pytest.mark.skipif(not os.path.exists(SSHD) and "CI" not in os.environ, reason="it needs sshd")
@pytest.mark.parametrize("interpreter", ["python", "uv"])
def test_a_script_on_hosts_survives_a_wiped_one(site: Site, wheels: Path, interpreter: str) -> None:
    command = write_counting_script(site, interpreter, wheels)
    with contextlib.closing(Hosts(site)) as hosts:
        run = site.spawn([site.command, "run", *hosts.options, *command])
        wait_for_steps(site)
        task, _, host = site.lines("starts")[-1].split()
        before = len(site.lines("starts"))
        hosts.wipe(host)

        def resumed() -> list[int]:
            return [int(step) for n, step, _ in map(str.split, site.lines("starts")[before:]) if n == task]

        wait_until("the task runs again", resumed)
        site.touch("go")
        assert "[0, 1, 4]\n" in run.exits(0)
    assert resumed()[0] >= 50
