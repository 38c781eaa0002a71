import contextlib
import importlib.metadata
import os
import shutil
import signal
import subprocess
import sys
import zipfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from harness import Site, wait_until

# A shell starts a background command with SIGINT ignored, and the scripts would inherit that.
signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.fixture(scope="session")
def packages(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with the package, as its wheel would install it."""
    command = os.environ.get("TESTED_COMMAND") or pytest.exit("run these tests with `make test-python`")
    directory = tmp_path_factory.mktemp("packages")
    package = shutil.copytree(Path(__file__).parents[1] / "standin_jobs", directory / "standin_jobs")
    (package / "bin").mkdir()
    (package / "bin/standin").symlink_to(command)
    return directory


@pytest.fixture(scope="session")
def wheels(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory from which the package and its dependency can be installed without an index."""
    directory = tmp_path_factory.mktemp("wheels")
    dependency = importlib.metadata.distribution("cloudpickle")
    with zipfile.ZipFile(directory / f"cloudpickle-{dependency.version}-py3-none-any.whl", "w") as wheel:
        for file in dependency.files or []:
            if file.suffix != ".pyc":
                wheel.write(file.locate(), file)
    if released := os.environ.get("TESTED_WHEEL"):
        shutil.copy(released, directory)
        return directory
    # Much smaller than the command, and it shows that the wheel keeps the permissions.
    command = tmp_path_factory.mktemp("command") / "standin"
    command.write_text(f'#!/bin/sh\nexec "{os.environ["TESTED_COMMAND"]}" "$@"\n')
    command.chmod(0o755)
    build = [sys.executable, "-B", "-m", "hatchling", "build", "--target", "wheel", "--directory", str(directory)]
    variables = os.environ | {"STANDIN_WHEEL_COMMAND": str(command)}
    subprocess.run(build, cwd=Path(__file__).parents[1], env=variables, check=True)
    return directory


@pytest.fixture
def site(tmp_path: Path, packages: Path) -> Iterator[Site]:
    """Fails a test that leaves a process behind."""
    site = Site(tmp_path, packages)
    yield site
    try:
        assert all(process.child.poll() is not None for process in site.processes), "a script is still running"
        wait_until("all processes have ended", lambda: not site.survivors())
    finally:
        for pid in site.survivors():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        for process in site.processes:
            print(f"----- {process.child.args!r} ({process.child.wait()})\n{process.out[-2000:]}{process.err[-6000:]}")
