"""Adds the `standin` command to the wheel.

STANDIN_WHEEL_COMMAND names a command that is already built, and STANDIN_WHEEL_PLATFORM the platform on which it runs.
Without them, cargo builds the command for this machine.
"""

import json
import os
import shutil
import subprocess
import sysconfig
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


def build_command(repository: Path) -> str:
    if shutil.which("cargo") is None:
        raise RuntimeError("building standin-jobs needs Rust and a C++ compiler; install them, or use a wheel")
    subprocess.run(["scripts/rocksdb"], cwd=repository, check=True)
    cargo = ["cargo", "build", "--locked", "--release", "--package=standin", "--bin=standin", "--features=cli,http"]
    cargo.append("--message-format=json-render-diagnostics")
    messages = subprocess.run(cargo, cwd=repository, check=True, stdout=subprocess.PIPE).stdout.splitlines()
    return next(path for message in messages if (path := json.loads(message).get("executable")))


class CommandHook(BuildHookInterface):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        repository = Path(self.root).parent
        command = os.environ.get("STANDIN_WHEEL_COMMAND") or build_command(repository)
        platform = os.environ.get("STANDIN_WHEEL_PLATFORM") or sysconfig.get_platform()
        build_data["force_include"][command] = "standin_jobs/bin/standin"
        for name in ("LICENSE-APACHE", "LICENSE-MIT"):
            build_data["extra_metadata"][str(repository / name)] = name
        build_data["pure_python"] = False
        build_data["tag"] = "py3-none-" + platform.replace("-", "_").replace(".", "_")
