"""The package as users get it."""

import os
import subprocess
import sys
from pathlib import Path

import cloudpickle
from harness import Site


def test_the_wheel_runs_a_job_and_installs_the_command(site: Site) -> None:
    # Much smaller than the command, and it shows that the wheel keeps the permissions.
    command = site.root / "command"
    command.write_text(f'#!/bin/sh\nexec "{site.command}" "$@"\n')
    command.chmod(0o755)
    build = [sys.executable, "-B", "-m", "hatchling", "build", "--target", "wheel", "--directory", str(site.root)]
    variables = os.environ | {"STANDIN_WHEEL_COMMAND": str(command)}
    subprocess.run(build, cwd=Path(__file__).parents[1], env=variables, check=True)
    (wheel,) = site.root.glob("standin_jobs-*-py3-none-linux_*.whl")
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", site.root / "env"], check=True)
    python = str(site.root / "env/bin/python")
    install = [sys.executable, "-m", "pip", "--python", python, "install", "--no-index", "--no-deps", str(wheel)]
    subprocess.run(install, check=True)
    (site.root / "dependencies").mkdir()
    (site.root / "dependencies/cloudpickle").symlink_to(Path(cloudpickle.__file__).parent)
    site.variables["PYTHONPATH"] = str(site.root / "dependencies")

    site.write("with standin.start() as job:\n    print(job.map(abs, [-1]), 'env/lib' in standin.__file__)")
    assert "[1] True" in site.spawn(["env/bin/standin", "run", "-n", "1", "--", "env/bin/python", "job.py"]).exits(0)
    assert site.spawn(["env/bin/standin", "map", "--each", "n=1..2", "echo"]).exits(0) == "1\n2\n"
