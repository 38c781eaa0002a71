"""What the cells of a notebook keep, reuse and delete. Each kernel is a process with an IPython shell."""

import pytest
from harness import Process, Site
from test_reuse import kept_jobs, take_runs

pytest.importorskip("IPython", reason="the tested release needs Python 3.11")

SETUP = """
import os, joblib, standin_jobs as standin
from standin_jobs.joblib import Backend
def fit(n):
    assert n != 3 or os.path.exists("fixed")
    with open("runs", "a") as file:
        file.write(f"{n}\\n")
    return n
def load(n):
    return n
"""
OPEN = "job = standin.Job()"
STAGE = "job.map(fit, {}, attempts=1, concurrency=1)"
BLOCK = "with standin.Job() as job: " + STAGE


def kernel(site: Site, *cells: str) -> Process:
    """Runs all cells, even after a failure, and prints which have succeeded. A final comment is a cell's id."""
    process = site.run(f"""
        from IPython.core.interactiveshell import InteractiveShell
        sys.ps1, shell, stdout, sys.stdout = "In: ", InteractiveShell.instance(), sys.stdout, sys.stderr
        results = [shell.run_cell(cell, cell_id=cell.partition("# ")[2]) for cell in {[SETUP, *cells]!r}]
        print(*(int(result.success) for result in results), sep="", file=stdout)
    """)
    process.exits(0)
    return process


@pytest.mark.parametrize(("other", "runs"), [("[0]", ["0"]), ("[7, 8]", ["7", "8"])])
def test_the_success_of_a_trial_or_of_other_inputs_leaves_a_failed_job(site: Site, other: str, runs: list[str]) -> None:
    assert kernel(site, BLOCK.format("range(4)")).out == "10\n"
    assert take_runs(site) == ["0", "1", "2"]
    site.touch("fixed")
    second = kernel(site, BLOCK.format(other), BLOCK.format("range(1, 5)"))
    assert (second.out, "this is a new job" in second.err) == ("111\n", True)
    assert (take_runs(site), kept_jobs(site)) == (sorted(["3", "4", *runs]), [])


def test_joblib_stages_have_the_names_of_their_functions(site: Site) -> None:
    cell = """with standin.Job() as job, joblib.parallel_config(backend=Backend(job, attempts=1, concurrency=1)):
        joblib.Parallel(n_jobs=-1)(joblib.delayed({})(n) for n in range(4))"""
    assert kernel(site, cell.format("load"), cell.format("fit")).out == "110\n"
    site.touch("fixed")
    assert "fit: 3 reused" in kernel(site, cell.format("load"), cell.format("fit")).err
    assert (take_runs(site), kept_jobs(site)) == (["0", "1", "2", "3"], [])


@pytest.mark.parametrize("cells", [[OPEN, STAGE.format("[1, 2]"), "typo"], [BLOCK.format("[1, 2]") + "\ntypo"]])
def test_a_failed_cell_keeps_the_work_for_the_next_kernel(site: Site, cells: list[str]) -> None:
    kernel(site, *cells)
    assert len(kept_jobs(site)) == 1
    kernel(site, OPEN, STAGE.format("[1, 2]"))
    assert (take_runs(site), kept_jobs(site)) == (["1", "2"], [])


def test_a_job_that_is_opened_again_takes_the_work_of_a_failed_one(site: Site) -> None:
    cells = [OPEN, STAGE.format("range(4)"), "open('fixed', 'w')", OPEN, STAGE.format("range(4)"), "job.finish(0)"]
    assert kernel(site, *cells).out == "1101111\n"
    assert (take_runs(site), kept_jobs(site)) == (["0", "1", "2", "3"], [])


def test_a_cell_neither_gets_nor_deletes_the_work_of_another_with_the_same_first_stage(site: Site) -> None:
    cell = "with standin.Job() as job: job.once(os.getpid); " + STAGE + "  # {}"
    assert kernel(site, cell.format("range(4)", "second")).out == "10\n"
    site.touch("fixed")
    again = kernel(site, cell.format("[7]", "first"), cell.format("range(4)", "second"))
    assert (again.err.count("getpid: 1 reused"), "another cell" in again.err) == (1, True)
    assert (take_runs(site), kept_jobs(site)) == (["0", "1", "2", "3", "7"], [])


def test_complete_work_is_computed_again_although_an_earlier_cell_has_failed(site: Site) -> None:
    run_all = [OPEN, STAGE.format("[1]"), "open('jobs', 'w').write(str(len(os.listdir('.local/state/standin'))))"]
    assert kernel(site, *run_all, *run_all, "typo", *run_all).out == "11111110111\n"
    assert (take_runs(site), (site.root / "jobs").read_text(), kept_jobs(site)) == (["1"] * 3, "1", [])


def test_the_variables_for_a_resume_apply_until_a_job_has_succeeded(site: Site) -> None:
    variables = ["%env STANDIN_REDO=load", "%env STANDIN_RESUME=true"]
    check = "assert not {'STANDIN_REDO', 'STANDIN_RESUME'} & os.environ.keys()"
    assert kernel(site, *variables, BLOCK.format("[1]"), check).out == "11111\n"
    assert (take_runs(site), kept_jobs(site)) == (["1"], [])
