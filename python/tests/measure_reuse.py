"""The figures for reuse in benches/README.md. pytest runs this file only if it is named."""

import re
import statistics
import time

import pytest
from harness import Site

TINY = "def work(n): return n\nwith standin.{}() as job: job.map(work, range(10_000))"
SEARCH = """
    import joblib
    from sklearn.datasets import load_digits
    from sklearn.model_selection import GridSearchCV
    from sklearn.svm import SVC
    from standin_jobs.joblib import Backend
    with standin.{}() as job, joblib.parallel_config(backend=Backend(job)):
        grid = dict(C=[0.1, 1, 10, 100], gamma=[1e-4, 1e-3, 1e-2])
        GridSearchCV(SVC(), grid, n_jobs=-1).fit(*load_digits(return_X_y=True))
    """


@pytest.mark.parametrize("script", [TINY, SEARCH], ids=["tiny", "search"])
def test_cost_beside_start(site: Site, script: str) -> None:
    times: dict[str, list[float]] = {"start": [], "Job": []}
    for _ in range(9):
        for entry, samples in times.items():
            started = time.monotonic()
            process = site.run(script.format(entry))
            process.child.wait()
            samples.append(time.monotonic() - started)
            process.exits(0)
    positional, declared = map(statistics.median, times.values())
    print(f"\nstart() {positional:.3f} s, Job() {declared:.3f} s: {declared / positional - 1:+.1%}")


@pytest.mark.parametrize("count", [10_000, 1_000_000])
def test_resume_with_one_changed_input(site: Site, count: int) -> None:
    site.write(f"""
        def work(name):
            if name == "changed":
                log("runs", time.time())
            elif os.path.exists("edited"):
                log("runs", name)
        names = [f"data/2026/sample-{{n:07}}.fastq.gz" for n in range({count})]
        if os.path.exists("edited"):
            names[17] = "changed"
        with standin.Job() as job:
            job.map(work, names)
            for peer in open("/proc/thread-self/children").read().split():
                log("peaks", open(f"/proc/{{peer}}/status").read())
            assert os.path.exists("edited")
        """)
    assert site.python().child.wait() == 1
    site.touch("edited")
    (site.root / "peaks").unlink()
    started = time.time()
    site.python().exits(0, f"{count - 1} reused, 1 new")
    total, (run,) = time.time() - started, site.lines("runs")
    (peak,) = re.findall(r"VmHWM:\s*(\d+)", (site.root / "peaks").read_text())
    first = float(run.split()[0]) - started
    print(f"\n{count} inputs: 1 task, after {first:.2f} s; {total:.2f} s in all")
    print(f"the peer's peak is {int(peak) / 1e3:.0f} MB")
