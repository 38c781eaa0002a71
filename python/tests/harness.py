"""Runs scripts as real processes, on loopback, with the package installed beside the built command."""

import itertools
import os
import shutil
import signal
import subprocess
import sys
import textwrap
import time
from collections.abc import Callable, Sequence
from pathlib import Path

#: Long, because the machine may be busy with other tests.
TIMEOUT = 120.0
#: Tasks append to files in the working directory, so tests judge by what has run, not by what the job says.
PRELUDE = """\
import os, signal, subprocess, sys, time
import standin_jobs as standin

def log(name, *words):
    with open(name, "a") as file:
        file.write(" ".join(map(str, words)) + "\\n")

def wait_for(name):
    while not os.path.exists(name):
        time.sleep(0.01)

"""
_hosts = itertools.count(1)


def wait_until(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not holds():
        assert time.monotonic() < deadline, f"timed out: {what}"
        time.sleep(0.01)


def seeds() -> range:
    return range(*map(int, os.environ.get("TESTED_SEEDS", "0..1").split("..")))


def loopback_hosts(count: int) -> list[str]:
    """Addresses that no other test uses."""
    high, low = divmod(os.getpid() % 65536, 256)
    return [f"127.{high}.{low}.{next(_hosts) % 250 + 2}" for _ in range(count)]


class Process:
    """A process that leads its own group, as the foreground job of a terminal does."""

    def __init__(self, command: list[str], site: "Site", variables: dict[str, str]) -> None:
        self._out, self._err = (site.root / f"{name}-{len(site.processes)}" for name in ("stdout", "stderr"))
        with self._out.open("w") as out, self._err.open("w") as err:
            self.child = subprocess.Popen(
                command,
                cwd=site.root,
                env=site.variables | variables,
                stdin=subprocess.DEVNULL,
                stdout=out,
                stderr=err,
                start_new_session=True,
            )

    @property
    def out(self) -> str:
        return self._out.read_text()

    @property
    def err(self) -> str:
        return self._err.read_text()

    def exits(self, status: int, *errors: str) -> str:
        """Returns the standard output."""
        assert self.child.wait(TIMEOUT) == status, self.err
        for text in errors:
            assert text in self.err
        return self.out

    def signal_group(self, number: signal.Signals) -> None:
        os.killpg(self.child.pid, number)


class Site:
    """A working and home directory, and the processes that a test starts in it."""

    def __init__(self, root: Path, packages: Path) -> None:
        self.root = root
        self.command = str(packages / "standin_jobs/bin/standin")
        self.processes: list[Process] = []
        self.variables = {
            "PATH": os.path.dirname(sys.executable) + os.pathsep + os.environ["PATH"],
            "PYTHONPATH": str(packages),
            "HOME": str(root),
            "TMPDIR": str(root),
            "PYTHONDONTWRITEBYTECODE": "1",
        }

    def write(self, code: str, name: str = "job.py") -> None:
        (self.root / name).write_text(PRELUDE + textwrap.dedent(code))

    def touch(self, name: str) -> None:
        (self.root / name).touch()

    def lines(self, name: str) -> list[str]:
        path = self.root / name
        return path.read_text().split("\n")[:-1] if path.exists() else []

    def spawn(self, command: list[str], **variables: str) -> Process:
        self.processes.append(Process(command, self, variables))
        return self.processes[-1]

    def python(self, *arguments: str, **variables: str) -> Process:
        return self.spawn([sys.executable, *(arguments or ["job.py"])], **variables)

    def run(self, code: str, **variables: str) -> Process:
        self.write(code)
        return self.python(**variables)

    def survivors(self, home: Path | None = None) -> list[int]:
        """The processes of this test, or only those with this home directory."""
        found = []
        for entry in Path("/proc").glob("[0-9]*"):
            try:
                variables = (entry / "environ").read_bytes().split(b"\0")
                if any((variable + b"/").startswith(f"HOME={home or self.root}/".encode()) for variable in variables):
                    found.append(int(entry.name))
            except OSError:
                pass
        return found


class Cluster:
    """Machines with a token, each with its own address and disk."""

    def __init__(self, site: Site, size: int, **settings: str) -> None:
        self.site = site
        self._addresses = [f"{host}:17400" for host in loopback_hosts(size)]
        self._settings = settings | {
            "STANDIN_TOKEN": subprocess.check_output([site.command, "token", "new"], text=True).strip(),
            "STANDIN_CONTACTS": ",".join(self._addresses),
            "STANDIN_PEERS": str(size),
        }
        self.machines: dict[int, Process] = {}

    def start(self, *which: int, arguments: Sequence[str] = ()) -> None:
        for at in which or range(len(self._addresses)):
            own = {"STANDIN_LISTEN": self._addresses[at], "STANDIN_DATA_DIR": f"disk-{at}", "MACHINE": str(at)}
            self.machines[at] = self.site.python("job.py", *arguments, **self._settings, **own)

    def command(self, *words: str) -> Process:
        """Runs the `standin` command as an operator."""
        peer = self._addresses[0].replace(":17400", ":17401")
        return self.site.spawn([self.site.command, *words, "--peer", peer], **self._settings)

    def destroy(self, *which: int) -> None:
        for at in which:
            self.machines[at].signal_group(signal.SIGKILL)
        for at in which:
            self.machines[at].child.wait()
            shutil.rmtree(self.site.root / f"disk-{at}")

    def exits(self, status: int, *errors: str) -> str:
        """Returns the standard output, which all machines must share."""
        (output,) = {machine.exits(status, *errors) for machine in self.machines.values()}
        return output
