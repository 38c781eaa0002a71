"""What the cells of a notebook keep, reuse and delete. Each kernel is a process with an IPython shell."""

import os
import time

import pytest
from harness import Process, Site
from test_reuse import kept_jobs, take_runs

pytest.importorskip("IPython", reason="the tested release needs Python 3.11")

KERNEL = """
import sys
from IPython.core.interactiveshell import InteractiveShell
sys.ps1, shell, stdout, sys.stdout = "In: ", InteractiveShell.instance(), sys.stdout, sys.stderr
results = [shell.run_cell(cell, cell_id=cell.partition("# ")[2]) for cell in {cells!r}]
print(*(int(result.success) for result in results), sep="", file=stdout)
"""
SETUP = """
import os, time, joblib, standin_jobs as standin
from standin_jobs.joblib import Backend
def fit(n):
    if n == 3 and not os.path.exists("fixed"):
        raise ValueError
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
    (site.root / "job.py").write_text(KERNEL.format(cells=[SETUP, *cells]))
    process = site.python()
    process.exits(0)
    return process


@pytest.mark.parametrize(("other", "runs"), [("[0]", []), ("[7, 8]", ["7", "8"])])
def test_the_success_of_a_trial_or_of_other_inputs_leaves_a_failed_job(site: Site, other: str, runs: list[str]) -> None:
    assert kernel(site, BLOCK.format("range(4)")).out == "10\n"
    assert take_runs(site) == ["0", "1", "2"]
    site.touch("fixed")
    second = kernel(site, BLOCK.format(other), BLOCK.format("range(5)"))
    assert (second.out, "this is a new job" in second.err) == ("111\n", bool(runs))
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


def test_the_variables_for_a_resume_are_unset_by_the_cell_that_uses_them(site: Site) -> None:
    variables = ["%env STANDIN_REDO=load", "%env STANDIN_RESUME=true"]
    check = "assert not {'STANDIN_REDO', 'STANDIN_RESUME'} & os.environ.keys()"
    assert kernel(site, *variables, BLOCK.format("[1]"), check).out == "11111\n"
    assert (take_runs(site), kept_jobs(site)) == (["1"], [])


def scaled(factor: str) -> str:
    """A cell that defines `work`, which logs and fails as `fit` does."""
    return f"def work(n): return fit(n) * {factor}"


WORK = "job.map(work, {}, attempts=1, concurrency=1)"
WORK_BLOCK = "with standin.Job() as job: job.map(load, [1, 2]); " + WORK


@pytest.mark.parametrize("trial", [["N = 1"], [scaled("2")], [scaled("N"), "inputs = [0, 1]"]])
def test_successful_trials_delete_only_the_work_that_they_have_used(site: Site, trial: list[str]) -> None:
    original, block = ["N, inputs = 100, range(4)", scaled("N")], WORK_BLOCK.format("inputs")
    assert kernel(site, *original, block).out == "1110\n"
    site.touch("fixed")
    first = kernel(site, *original, *trial, block)
    assert "0" not in first.out
    assert "has not used some earlier work of work, which is kept for a week" in first.err
    # Nothing that a success has delivered returns in its repetition, which leaves no further directory.
    take_runs(site)
    second = kernel(site, *original, *trial, block)
    assert ("reused" in second.err, take_runs(site)[:2], len(kept_jobs(site))) == (False, ["0", "1"], 1)
    last = kernel(site, *original, block)
    assert (last.out, "load:" in last.err, "work: 3 reused" in last.err) == ("1111\n", False, True)
    assert take_runs(site) == ["3"]


def test_work_that_is_set_aside_is_deleted_after_a_week(site: Site) -> None:
    kernel(site, BLOCK.format("range(4)"), BLOCK.format("[0]"))
    (mark,) = site.root.glob(".local/state/standin/python-*/standin-map/set-aside")
    for days, kept in [(6.9, 1), (7.1, 0)]:
        os.utime(mark, (0, time.time() - days * 24 * 3600))
        kernel(site, BLOCK.format("[9]"))
        assert len(kept_jobs(site)) == kept


def test_saved_progress_outlasts_a_trial(site: Site) -> None:
    train = "def work(n): print(standin.restore(0)); standin.save(5); return fit(n) * N"
    block = WORK_BLOCK.format("[3]")
    assert kernel(site, train, "N = 100", block).out.split() == ["0", "1110"]
    site.touch("fixed")
    assert kernel(site, train, "N = 1", block, "N = 100", block).out.split() == ["0", "5", "111111"]


def test_an_open_job_keeps_an_interrupted_stage_despite_a_trial_in_another_cell(site: Site) -> None:
    kernel(site, OPEN, STAGE.format("range(4)") + "  # full", STAGE.format("[7]") + "  # trial")
    site.touch("fixed")
    kernel(site, OPEN, STAGE.format("range(4)") + "  # pasted")
    assert (take_runs(site), kept_jobs(site)) == (["0", "1", "2", "3", "7"], [])


def test_each_job_of_a_loop_finds_its_own_work(site: Site) -> None:
    loop = "for N in range(3):\n    " + WORK_BLOCK.format("[1]").replace("job.map(load, [1, 2]); ", "")
    kernel(site, scaled("N"), loop + "\ntypo")
    assert (take_runs(site), len(kept_jobs(site))) == (["1"] * 3, 3)
    kernel(site, scaled("N"), loop.replace("range(3)", "[2, 0, 1]"))
    assert (take_runs(site), kept_jobs(site)) == ([], [])


def test_a_job_with_handles_stays_in_its_directory(site: Site) -> None:
    kernel(site, BLOCK.format("range(4)"))
    site.touch("fixed")
    cells = [OPEN, "five = job.once(lambda: standin.store(5))", STAGE.format("range(4)"), "assert job.fetch(five) == 5"]
    assert (kernel(site, *cells).out, len(kept_jobs(site))) == ("11111\n", 1)


def test_a_resume_and_a_redo_apply_to_one_cell_of_an_open_job(site: Site) -> None:
    def check(expected: list[int]) -> str:
        return f"assert {WORK.format('range(1, 4)')} == {expected}"

    cells = [OPEN, scaled("1"), check([]), "open('fixed', 'w')", scaled("10"), "%env STANDIN_RESUME=true"]
    cells += [check([1, 2, 30]), "os.remove('fixed')", scaled("100"), check([]), "open('fixed', 'w')"]
    cells += [scaled("1000"), check([1000, 2000, 3000])]
    redo = ["%env STANDIN_REDO=work", "open('runs', 'w')", check([1000, 2000, 3000])]
    assert kernel(site, *cells, *redo).out == "11101111110111111\n"
    assert take_runs(site) == ["1", "2", "3"]


def test_tasks_get_a_module_as_the_kernel_has_imported_it(site: Site) -> None:
    (site.root / "helper.py").write_text("def value(_): return 1")
    edit = "open('helper.py', 'w').write('def value(_): return 22')"
    block = "with standin.Job() as job: assert job.map(helper.value, [0]) == [1]"
    assert kernel(site, "import helper", edit, block).out == "1111\n"


@pytest.mark.parametrize(("magic", "after_edit"), [("", 22), ("%autoreload 0", 1), ("%reload_ext autoreload", 22)])
def test_tasks_get_a_module_as_autoreload_has_loaded_it(site: Site, magic: str, after_edit: int) -> None:
    (site.root / "helper.py").write_text("def value(_): return 1")
    edit = "open('helper.py', 'w').write('def value(_): return {0}'); os.utime('helper.py', (0, time.time() + {0}))"
    block = "\nwith standin.Job() as job: assert job.map(helper.value, [0]) == [helper.value(0)] == [{}]"
    cells = ["%load_ext autoreload", "%autoreload 2", f"import helper\n{magic}", edit.format(22) + block.format(1)]
    assert kernel(site, *cells, edit.format(333) + block.format(after_edit)).out == "111111\n"


def check_block(expected: list[int]) -> str:
    return f"with standin.Job() as job: assert {WORK.format('range(1, 4)')} == {expected}"


def test_a_resume_continues_the_latest_version_although_an_older_one_has_more_results(site: Site) -> None:
    site.touch("fixed")
    cells = [scaled("1"), check_block([1, 2, 3]) + "\ntypo", scaled("10"), check_block([10, 20, 30])]
    cells += ["os.remove('fixed')", scaled("100"), check_block([]), "open('fixed', 'w')", scaled("1000")]
    assert kernel(site, *cells, "%env STANDIN_RESUME=true", check_block([100, 200, 3000])).out == "110111101111\n"


def test_a_resume_in_an_open_job_continues_the_latest_version(site: Site) -> None:
    site.touch("fixed")
    work = WORK.format("range(1, 4)")
    cells = [OPEN, scaled("1"), work, "os.remove('fixed')", scaled("10"), work, "open('fixed', 'w')", scaled("100")]
    assert kernel(site, *cells, "%env STANDIN_RESUME=true", f"assert {work} == [10, 20, 300]").out == "11111101111\n"


def test_a_resume_from_the_advised_run_undoes_a_cell_and_applies_to_one(site: Site) -> None:
    site.touch("fixed")
    cells = [scaled("1"), check_block([1, 2, 3]) + "; typo", "os.remove('fixed')", scaled("10"), check_block([])]
    cells += ["%env STANDIN_RESUME_FROM=first", check_block([]), "%env STANDIN_RESUME_FROM=1", check_block([10, 20, 3])]
    ended = kernel(site, *cells, "assert 'STANDIN_RESUME_FROM' not in os.environ")
    assert ended.out == "11011010111\n"
    ended.exits(0, "stop and set STANDIN_RESUME_FROM=1", "must be the number of a run")


def test_the_advice_in_an_open_job_is_about_the_latest_version(site: Site) -> None:
    site.touch("fixed")
    work = WORK.format("range(1, 4)")
    cells = [OPEN, scaled("1"), work, "os.remove('fixed')", scaled("10"), work, scaled("100"), WORK.format("[3, 1]")]
    cells += ["open('fixed', 'w')", "%env STANDIN_RESUME_FROM=1", f"assert {WORK.format('[2, 3]')} == [20, 300]"]
    ended = kernel(site, *cells)
    assert (ended.out, ended.err.partition("stop and set STANDIN_RESUME_FROM=")[2][:1]) == ("111111010111\n", "1")


def test_a_plain_cell_replaces_the_earlier_work_of_other_stages(site: Site) -> None:
    first, second = "job.map(work, [1], name='first')", WORK.format("range(1, 4)")
    cells = [OPEN, scaled("1"), first, second, "open('fixed', 'w')", scaled("10"), first, "%env STANDIN_RESUME=true"]
    ended = kernel(site, *cells, f"assert {second} == [10, 20, 30]")
    assert (ended.out, "STANDIN_RESUME_FROM=1" in ended.err) == ("1111011111\n", True)


def test_a_resume_brings_back_no_results_that_a_success_has_used(site: Site) -> None:
    cells = [scaled("1"), check_block([]), "open('fixed', 'w')", scaled("10"), check_block([10, 20, 30])]
    cells += [scaled("100"), check_block([100, 200, 300]), scaled("1000"), "%env STANDIN_RESUME=true"]
    assert kernel(site, *cells, check_block([1000, 2000, 3000])).out == "11011111111\n"


@pytest.mark.parametrize("variable", ["", "%env STANDIN_RESUME=true"])
def test_a_full_run_after_trials_says_how_to_keep_the_earlier_work(site: Site, variable: str) -> None:
    trials = [scaled("10"), WORK_BLOCK.format("[1]"), scaled("100"), WORK_BLOCK.format("[1]")]
    kernel(site, scaled("1"), check_block([]), *trials)
    site.touch("fixed")
    full = kernel(site, scaled("100"), variable or "pass", check_block([100, 200, 300]))
    assert (full.out, "STANDIN_RESUME_FROM=" in full.err) == ("1111\n", True)


def test_the_advice_of_a_trial_still_works_after_a_failed_full_run(site: Site) -> None:
    trial = [scaled("10"), WORK_BLOCK.format("[1]"), scaled("typo"), WORK_BLOCK.format("[1, 2]")]
    cells = [scaled("1"), check_block([]), *trial, "%env STANDIN_RESUME_FROM=1"]
    assert kernel(site, *cells, "with standin.Job() as job: assert job.map(work, [2]) == [2]").out == "110111011\n"


def test_a_resume_continues_a_scope_whose_fix_adds_a_constant(site: Site) -> None:
    scope = f"with standin.Job() as job: assert job.scope(lambda: {WORK.format('range(1, 4)')}) == [1, 2, 30]"
    cells = [scaled("1"), scope, "open('fixed', 'w')", "N = 10", scaled("N"), "%env STANDIN_RESUME=true", scope]
    assert (kernel(site, *cells).out, take_runs(site), kept_jobs(site)) == ("11011111\n", ["1", "2", "3"], [])


def test_a_job_that_is_opened_again_keeps_the_complete_work_of_a_failed_cell(site: Site) -> None:
    cell = f"{OPEN}; {STAGE.format('[1, 2]')}"
    assert kernel(site, cell + "; typo", cell).out == "101\n"
    assert (take_runs(site), kept_jobs(site)) == (["1", "2"], [])


def test_a_trial_uses_only_its_share_of_equal_inputs(site: Site) -> None:
    kernel(site, BLOCK.format("[1, 1, 1, 3]"), BLOCK.format("[1]"), "open('fixed', 'w')", BLOCK.format("[1, 1, 1, 3]"))
    assert (take_runs(site), kept_jobs(site)) == (["1", "1", "1", "3"], [])


def test_a_revision_applies_in_the_directory_that_a_later_stage_selects(site: Site) -> None:
    revised = BLOCK.format("[1]").replace("job: ", "job: job.revise(1); ")
    assert kernel(site, BLOCK.format("[1]") + "\ntypo", revised + "\ntypo", revised).out == "1001\n"
    assert take_runs(site) == ["1", "1"]


def test_a_trial_of_a_scope_leaves_the_stages_of_an_unfinished_one(site: Site) -> None:
    block = "with standin.Job() as job: job.scope(part, {})"
    cells = [f"def part(count): return {STAGE.format('range(count)')}", block.format(4), block.format(1)]
    assert kernel(site, *cells, "open('fixed', 'w')", block.format(4)).out == "110111\n"
    assert (take_runs(site), kept_jobs(site)) == (["0", "0", "1", "2", "3"], [])


def test_a_used_result_does_not_return_after_a_stage_that_continues_other_work(site: Site) -> None:
    block = BLOCK + "; assert job.once(lambda: os.path.exists('fixed')) == {}"
    cells = [block.format("range(4)", 0), block.format("[0]", False), "open('fixed', 'w')"]
    assert kernel(site, *cells, block.format("range(4)", True)).out == "10111\n"
    assert (take_runs(site), kept_jobs(site)) == (["0", "1", "2", "3"], [])
