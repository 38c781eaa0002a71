"""Which tasks have a result or progress in the directory of an interactive job.

The ledger only selects directories, and decides when to delete them. The peer decides what is reused. Each stage that
has started there has two files: a JSON description, and one byte for each task, which is 1 if it has unused work.
"""

import contextlib
import hashlib
import json
import os
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

_DIRECTORY = "standin-map/ledger"


def short_hash(text: str) -> str:
    return hashlib.blake2b(text.encode(errors="surrogatepass"), digest_size=8).hexdigest()


def input_hashes(keys: Iterable[str]) -> Iterator[str]:
    """Equal inputs are separate tasks."""
    counts: Counter[str] = Counter()
    for key in keys:
        counts[key] += 1
        yield short_hash(f"{counts[key]} {key}")


def mark_work(marks: str | None, index: int) -> None:
    """Workers call this too. A full disk must not fail their task."""
    if marks:
        with contextlib.suppress(OSError), open(marks, "r+b", buffering=0) as file:
            os.pwrite(file.fileno(), b"\1", index)


@dataclass
class LedgerEntry:
    """One use of a stage's name. Once it is stored, `marks` is the path of its bytes."""

    name: str
    #: Hashes of its parameters, and of those together with its code.
    parameters: str
    version: str
    cell: str
    #: Whether it takes the results of other code.
    resumes: bool
    inputs: list[str]
    is_scope: bool = False
    #: Whether the user has named the run that it resumes.
    has_resumed_run: bool = False
    #: Whether a success has used its results.
    is_delivered: bool = False
    started: float = field(default_factory=time.time)
    marks: str = ""

    def _bytes(self) -> bytes:
        return Path(self.marks).read_bytes()

    def store(self) -> None:
        Path(self.marks).with_suffix(".json").write_text(json.dumps(vars(self)))

    def note_complete(self) -> None:
        """The byte after those of the tasks says so."""
        mark_work(self.marks, len(self.inputs))

    def is_complete(self) -> bool:
        return self._bytes()[-1:] == b"\1"

    def unused(self) -> set[str]:
        return {key for key, mark in zip(self.inputs, self._bytes(), strict=False) if mark}

    def note_used(self, used: set[str]) -> None:
        marks = self._bytes()
        remaining = bytes(mark and key not in used for key, mark in zip(self.inputs, marks, strict=False))
        with open(self.marks, "r+b") as file:
            file.write(remaining)


class Ledger:
    def __init__(self, job: Path) -> None:
        self._directory = job / _DIRECTORY

    def add(self, entry: LedgerEntry) -> None:
        marks = self._directory / short_hash(entry.name) / os.urandom(8).hex()
        marks.parent.mkdir(parents=True, exist_ok=True)
        marks.write_bytes(bytes(len(entry.inputs) + 1))
        entry.marks = str(marks)
        entry.store()

    def entries(self, name: str | None = None) -> Iterator[LedgerEntry]:
        for path in self._directory.glob(f"{'*' if name is None else short_hash(name)}/*.json"):
            # A stage starts only after its description is complete.
            with contextlib.suppress(ValueError, TypeError):
                yield LedgerEntry(**json.loads(path.read_text()) | {"marks": str(path.with_suffix(""))})

    def note_used(self, used: Iterable[LedgerEntry]) -> list[str]:
        """Removes the work of these complete stages. Returns the names of the stages that still have any."""
        entries = list(self.entries())
        resumed = {(entry.name, entry.version) for entry in entries if entry.resumes}
        # The version `None` stands for all.
        inputs: dict[tuple[str, str | None], set[str]] = {}
        delivered = set()
        for entry in used:
            delivered.add(entry.marks)
            version = None if (entry.name, entry.version) in resumed else entry.version
            inputs.setdefault((entry.name, version), set()).update(entry.inputs)
        remaining = set()
        for entry in entries:
            for version in (entry.version, None):
                entry.note_used(inputs.get((entry.name, version), set()))
            if entry.unused():
                remaining.add(entry.name)
            elif entry.marks in delivered:
                entry.is_delivered = True
                entry.store()
            elif not entry.is_delivered:
                Path(entry.marks).with_suffix(".json").unlink()
        return sorted(remaining)
