"""What the releases have recorded of the Python package. raft-tests/data/README.md describes the files."""

import contextlib
import inspect
import json
import re
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from harness import Site
from sshd import NAMES, Hosts

DATA = Path(__file__).parents[2] / "raft-tests/data"
SAMPLES = str(Path(__file__).with_name("stored_samples.py"))
#: The launcher's directory for jobs, and that of each host.
STATE_DIRS = [".local/state/standin", *(f"home-{name}/.standin" for name in NAMES)]
_PROTOCOL_METHODS = ("__enter__", "__exit__", "__iter__", "__next__")


def _signature(name: str, function: Any) -> Iterator[str]:
    """A further optional parameter adds a line, and changes none."""
    parameters = [it for it in inspect.signature(function).parameters.values() if it.name != "self"]
    named = [it for it in parameters if it.kind not in (it.VAR_POSITIONAL, it.VAR_KEYWORD)]
    yield f"{name}({', '.join(it.name for it in named if it.default is it.empty)})"
    for position, it in enumerate(parameters):
        text = it.name if it.default is it.empty else f"{it.name}={it.default!r}"
        if it.kind in (it.POSITIONAL_ONLY, it.POSITIONAL_OR_KEYWORD):
            yield f"{name} takes {text} at position {position}{' only' if it.kind is it.POSITIONAL_ONLY else ''}"
        else:
            yield f"{name} takes {text if it in named else it.kind.description + ' arguments'}"


def _class(name: str, kind: type) -> Iterator[str]:
    # A handler for one of the package's exceptions must not start to catch another, so all bases are in one line.
    bases = [base.__name__ for base in kind.__mro__[1:] if issubclass(base, BaseException)]
    yield f"class {name}({', '.join(bases)})" if bases else f"class {name}"
    yield from (f"{name}[{key!r}]" for key in getattr(kind, "__optional_keys__", ()))
    for member, function in inspect.getmembers(kind, inspect.isfunction):
        if member in _PROTOCOL_METHODS:
            yield f"{name}.{member}"
        elif not member.startswith("_"):
            yield from _signature(f"{name}.{member}", function)


def api_listing() -> list[str]:
    """One line for each fact on which a program can rely. It omits annotations, which have no effect on a run."""
    import standin_jobs
    from standin_jobs import joblib

    lines = [*_signature("joblib.Backend", joblib.Backend), f"joblib.ALL_WORKERS = {joblib.ALL_WORKERS}"]
    for name in standin_jobs.__all__:
        value = getattr(standin_jobs, name)
        lines += (
            _class(name, value) if isinstance(value, type) else _signature(name, value) if callable(value) else [name]
        )
    for error in (standin_jobs.JobError("why"), standin_jobs.TaskFailed(0, None, "why")):
        name = type(error).__name__
        lines += [*_signature(name, type(error)), *(f"{name}.{attribute}" for attribute in vars(error))]
    return sorted(lines)


def current_api(site: Site) -> str:
    code = "import sys; sys.path.append(sys.argv[1]); import released; print(*released.api_listing(), sep='\\n')"
    return site.python("-c", code, str(Path(__file__).parent)).exits(0)


def output_of(site: Site, program: Path) -> str:
    """Runs a documented program. `train.py` reads the number of epochs, and its weights depend on the CPU."""
    output = site.python(str(program), "1000", OPENBLAS_NUM_THREADS="1").exits(0)
    return re.sub(r", weights \w+", "", output)


def machine(site: Site) -> dict[str, str]:
    """What the description of a job says about the machine that has it."""
    return {"root": str(site.root.resolve()), "host": socket.gethostname()}


def unpack(site: Site, archive: Path) -> None:
    """Also replaces the path and the host name of the machine that has recorded the job."""
    subprocess.run(["tar", "-xzf", archive], cwd=site.root, check=True)
    old, new = json.loads((site.root / "record.json").read_text()), machine(site)
    for path in [*site.root.rglob("run.json"), *site.root.rglob("standin-job.json")]:
        text = path.read_text().replace(old["root"], new["root"])
        path.write_text(text.replace(f'"host":"{old["host"]}"', f'"host":"{new["host"]}"'))
    for path in list(site.root.glob(f"home-*/.standin/*/{old['host']}")):
        path.rename(path.with_name(new["host"]))


def state_dirs(place: str) -> list[str]:
    return STATE_DIRS if place == "hosts" else STATE_DIRS[:1]


def jobs_in(site: Site, directory: str) -> list[dict[str, Any]]:
    return json.loads(site.spawn([site.command, "jobs", "--json", "--dir", directory]).exits(0))["jobs"]


@contextlib.contextmanager
def launcher(site: Site, place: str, phase: str, port: int = 0) -> Iterator[list[str]]:
    """Yields `standin run` with its options. Variables that `--env` only forwards do not identify a job."""
    site.variables |= {"GATES": str(site.root), "PHASE": phase}
    command = [site.command, "run", "--env=SEED=7", "--env=GATES", "--env=PHASE", "--env=PYTHONPATH"]
    if place == "local":
        yield [*command, "-n", "3", *([f"--port={port}"] if port else [])]
        return
    with contextlib.closing(Hosts(site, port or 17400)) as hosts:
        yield [*command, *hosts.options]
