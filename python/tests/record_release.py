"""Records the package for a release. Only `make golden` runs this file."""

import json
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from harness import Site, wait_until
from released import DATA, SAMPLES, STATE_DIRS, current_api, jobs_in, launcher, machine, output_of, state_dirs
from test_examples import PROGRAMS, PYTHON

#: Resumed peers dial their old addresses, so no other test uses these ports or the next five.
PORTS = {"local": 17520, "hosts": 17530}
#: The archive contains the script. Each result says in which phase it was computed.
JOB = """
    import dataclasses, joblib
    from standin_jobs.joblib import Backend

    @dataclasses.dataclass
    class Item:
        number: int
        text: str = ""

    def note(name):
        log(os.environ["GATES"] + "/runs", name)
        return f"{name} {os.environ['PHASE']}"

    def work(item, factor):
        text, progress = note(item.number), standin.restore(Item(0))
        while text == "2 recorded":
            standin.save(Item(0, " progress"), force=True)
            log(os.environ["GATES"] + "/waits")
            time.sleep(0.1)
        return Item(item.number * factor, text + progress.text)

    with standin.start() as job:
        results = [job.once(lambda: note("once"))]
        with joblib.parallel_config(backend=Backend(job)):
            results += joblib.Parallel(n_jobs=-1)(joblib.delayed(note)(name) for name in "ab")
        items = job.map(lambda item, factor=10: work(item, factor), map(Item, [1, 2, 3]), concurrency=2)
        print(job.finish(results + [(item.number, item.text) for item in items]))
"""


def new_path(name: str) -> Path:
    path = DATA / os.environ["STANDIN_GOLDEN"] / "python" / name
    assert not path.exists(), f"{path} exists, and the data of a release is never replaced"
    path.parent.mkdir(parents=True, exist_ok=True)
    return path


def test_record_the_api(site: Site) -> None:
    new_path("api.txt").write_text(current_api(site))


def test_record_keys_and_values(site: Site) -> None:
    new_path(f"samples-3.{sys.version_info.minor}.json").write_text(site.python(SAMPLES).exits(0))


def test_record_the_documented_programs(site: Site) -> None:
    programs = {f"manual_{number}.py": text for number, text in enumerate(PROGRAMS)}
    for name, text in (programs | {path.name: path.read_text() for path in PYTHON.glob("examples/*.py")}).items():
        program = new_path(f"programs/{name}")
        program.write_text(text)
        output = output_of(site, program)
        assert output
        program.with_suffix(".out").write_text(output)


@pytest.mark.parametrize("place", PORTS)
def test_record_an_unfinished_job(site: Site, place: str) -> None:
    def has_two_results() -> bool:
        (job,) = jobs_in(site, STATE_DIRS[0])
        tasks = site.spawn([site.command, "tasks", "--job", job["directory"]])
        return tasks.child.wait() == 0 and "2/3" in tasks.out

    site.write(JOB)
    with launcher(site, place, "recorded", PORTS[place]) as command:
        run = site.spawn([*command, "python", "job.py"])
        wait_until("the second task has saved its progress", lambda: site.lines("waits"))
        wait_until("the other tasks have finished", has_two_results)
        run.signal_group(signal.SIGINT)
        run.exits(130)
        if place == "hosts":
            site.spawn([*command, "--stop", "python", "job.py"]).exits(0, "the job is stopped")
    (site.root / "record.json").write_text(json.dumps(machine(site)))
    tar = ["tar", "--sort=name", "--owner=0", "--group=0", "--numeric-owner", "-czf", "packed"]
    subprocess.run([*tar, "record.json", "job.py", *state_dirs(place)], cwd=site.root, check=True)
    shutil.copy(site.root / "packed", new_path(f"job-{place}.tar.gz"))
