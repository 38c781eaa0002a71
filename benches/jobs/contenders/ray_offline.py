"""Keeps Ray from contacting other machines. Import it before Ray."""

import os
from pathlib import Path

os.environ["RAY_USAGE_STATS_ENABLED"] = "0"
# Ray would otherwise report to its server that the statistics are disabled.
os.environ["RAY_USAGE_STATS_REPORT_URL"] = ""
# With this, Ray uses loopback instead of looking for a route to the internet, on Linux too.
os.environ["RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER"] = "0"
# Ray lowers the priority of its workers, which would slow them down when all machines share the same cores.
os.environ["RAY_worker_niceness"] = "0"  # noqa: SIM112 (Ray spells it this way)


def prepare_head() -> None:
    # Without this file, the head queries cloud metadata addresses even if usage statistics are disabled.
    with open(Path.home() / "ray_bootstrap_config.yaml", "x") as config:
        config.write("{}")
