"""The examples, and the programs of the manual."""

import re
from pathlib import Path

import pytest
from harness import Site

PYTHON = Path(__file__).parents[1]
PAGES = "".join((PYTHON.parent / page).read_text() for page in ["README.md", "docs/start/python.md"])
PROGRAMS = re.findall(r"```python\n(.*?)```", PAGES, re.DOTALL)


def test_the_search_finds_the_true_parameters(site: Site) -> None:
    command = [site.command, "run", "-n", "3", "--", "python", str(PYTHON / "examples/search.py")]
    assert "Parameters(growth=3.3, start=0.2)" in site.spawn(command).exits(0)


def test_training_that_is_killed_ends_with_the_weights_of_an_undisturbed_run(site: Site) -> None:
    site.write(f"""
        sys.path.append({str(PYTHON / "examples")!r})
        import train
        def disturbed(rate):
            import standin_jobs
            save, restore = standin_jobs.save, standin_jobs.restore
            def restore_and_log(default):
                log("starts", (progress := restore(default))[0])
                return progress
            def save_and_die(progress):
                save(progress, force=progress[0] == 500)
                if progress[0] == 510 and not os.path.exists(f"killed-{{rate}}"):
                    log(f"killed-{{rate}}")
                    os.kill(os.getpid(), signal.SIGKILL)
            standin_jobs.save, standin_jobs.restore = save_and_die, restore_and_log
            train.EPOCHS = 1000
            try:
                return train.train(rate)
            finally:
                standin_jobs.save, standin_jobs.restore = save, restore
        train.EPOCHS = 1000
        with standin.start() as job:
            print((job.map(disturbed, [0.1])[0] == train.train(0.1)).all())
    """)
    assert site.python(OPENBLAS_NUM_THREADS="1").exits(0) == "True\n"
    first, second = map(int, site.lines("starts"))
    assert first == 0 and 500 <= second <= 510
    assert site.python(str(PYTHON / "examples/train.py"), "1000").exits(0).count("accuracy 0.9") == 3


@pytest.mark.parametrize("number", range(5))
def test_a_program_of_the_manual_runs(site: Site, number: int) -> None:
    assert len(PROGRAMS) == 5
    (site.root / "job.py").write_text(PROGRAMS[number])
    assert site.python().exits(0)
