"""The programs and the stored data of every release work with this package. If a test fails, fix the package."""

import os
from pathlib import Path

import pytest
from harness import Site
from released import DATA, SAMPLES, current_api, jobs_in, launcher, output_of, state_dirs, unpack
from sshd import SSHD


def for_each_recorded(pattern: str) -> pytest.MarkDecorator:
    paths = sorted(DATA.glob(f"*/python/{pattern}"))
    assert any(path.is_relative_to(DATA / "f4bc557") for path in paths), pattern
    return pytest.mark.parametrize("path", paths, ids=lambda path: str(path.relative_to(DATA)))


@for_each_recorded("api.txt")
def test_every_line_of_a_released_api_still_holds(site: Site, path: Path) -> None:
    current = current_api(site).splitlines()
    assert [line for line in path.read_text().splitlines() if line not in current] == []


@for_each_recorded("samples-*.json")
def test_released_keys_are_computed_again_and_released_values_are_read(site: Site, path: Path) -> None:
    assert site.python(SAMPLES, str(path)).exits(0) == "no differences\n"


@for_each_recorded("programs/*.py")
def test_a_released_program_prints_the_same(site: Site, path: Path) -> None:
    assert output_of(site, path) == path.with_suffix(".out").read_text()


@for_each_recorded("job-*.tar.gz")
def test_a_released_job_is_listed_and_resumes_without_repeating_a_finished_task(site: Site, path: Path) -> None:
    place = path.name.removeprefix("job-").removesuffix(".tar.gz")
    if place == "hosts" and not os.path.exists(SSHD) and "CI" not in os.environ:
        pytest.skip("it needs sshd")
    with launcher(site, place, "resumed") as command:
        unpack(site, path)
        for directory in state_dirs(place):
            assert [(job["program"], job["state"]) for job in jobs_in(site, directory)] == [("job.py", "stopped")]
        output = site.spawn([*command, "--resume", "python", "job.py"]).exits(0)
    items = [(10, "1 recorded"), (20, "2 resumed progress"), (30, "3 recorded")]
    assert f"{['once recorded', 'a recorded', 'b recorded', *items]}\n" in output
    assert site.lines("runs") == ["2"]
    assert not any(jobs_in(site, directory) for directory in state_dirs(place))
