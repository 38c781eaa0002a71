"""The package as users get it."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from harness import Site


def install_and_use(site: Site, *arguments: str, **variables: str) -> None:
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", site.root / "env"], check=True)
    install = [sys.executable, "-m", "pip", "--python", "env/bin/python", "install", *arguments]
    subprocess.run(install, cwd=site.root, env=os.environ | variables, check=True)
    # Neither the checkout nor a compiler can be found.
    del site.variables["PYTHONPATH"]
    site.variables["PATH"] = str(site.root / "env/bin")

    site.write("with standin.start() as job:\n    print(job.map(abs, [-1]), 'env/lib' in standin.__file__)")
    assert "[1] True" in site.spawn(["standin", "run", "-n", "1", "--", "python", "job.py"]).exits(0)
    assert site.spawn(["standin", "map", "--each", "n=1..2", "/bin/echo"]).exits(0) == "1\n2\n"


def test_the_wheel_runs_a_job_and_installs_the_command(site: Site, wheels: Path) -> None:
    install_and_use(site, "--no-index", f"--find-links={wheels}", "standin-jobs")


@pytest.mark.skipif("TESTED_WHEEL" not in os.environ, reason="it builds the command; `make test-dist` runs it")
def test_the_package_installs_from_a_git_url(site: Site) -> None:
    url = f"git+{Path(__file__).parents[2].as_uri()}#subdirectory=python"
    # Optimization would take another ten minutes.
    install_and_use(site, url, CARGO_TARGET_DIR=str(site.root / "target"), CARGO_PROFILE_RELEASE_OPT_LEVEL="0")
