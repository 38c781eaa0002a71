"""Builds test binaries, and prints their description for `cargo nextest --binaries-metadata`. See scripts/test.

Cargo cannot tell which binary has a test without compiling it, so this reads the names from the source.
"""

import argparse
import json
import re
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

#: Simulations need these libraries optimised. Their own unit tests do not, and compile much faster without.
UNOPTIMISED = ("standin-core", "standin-engine")
TEST = re.compile(r"^\s*#\[(?:tokio::)?test\b.*?^\s*(?:async )?fn (\w+)", re.MULTILINE | re.DOTALL)
FUNCTION = re.compile(r"\bfn (\w+)")
MODULE = re.compile(r"^\s*(?:pub\S* )?mod (\w+) \{", re.MULTILINE)


@dataclass(frozen=True)
class Binary:
    """A cargo target that is compiled into a test binary."""

    package: str
    kind: str
    name: str
    root: Path

    @property
    def id(self) -> str:
        """The name that nextest gives it."""
        suffix = {"lib": "", "bin": f"::bin/{self.name}", "test": f"::{self.name}"}
        return self.package + suffix[self.kind]

    @property
    def directory(self) -> Path:
        return self.root.parent

    def arguments(self) -> list[str]:
        return [f"--package={self.package}", "--lib" if self.kind == "lib" else f"--{self.kind}={self.name}"]


def find_binaries(metadata: dict[str, Any]) -> Iterator[Binary]:
    for package in metadata["packages"]:
        for target in package["targets"]:
            if target["test"]:
                kind = target["kind"][0].replace("proc-macro", "lib")
                yield Binary(package["name"], kind, target["name"], Path(target["src_path"]))


def find_sources(binary: Binary, binaries: list[Binary]) -> Iterator[Path]:
    """The files in a binary's directory, except those that evidently belong to another binary."""
    others = [other for other in binaries if other != binary and other.root.is_relative_to(binary.directory)]
    foreign = [
        other.root.with_suffix("") if other.directory == binary.directory else other.directory for other in others
    ]
    for path in binary.directory.rglob("*.rs"):
        if not any(path.with_suffix("").is_relative_to(directory) for directory in foreign):
            yield path


def describe_tests(binary: Binary, binaries: list[Binary]) -> Iterator[str]:
    """For each test, a text that contains every component of its full name."""
    for path in find_sources(binary, binaries):
        source = path.read_text()
        modules = [str(path.relative_to(binary.directory).with_suffix("")), *MODULE.findall(source)]
        tests = TEST.findall(source)
        if tests and "macro_rules!" in source:
            # A macro may name its modules after the file's functions.
            tests = [f"{function} {test}" for function in FUNCTION.findall(source) for test in tests]
        for test in tests:
            yield " ".join([binary.id, *modules, test])


def may_contain(description: str, text: str) -> bool:
    return all(component in description for component in text.split(":"))


def verify(listing: str, binaries: list[Binary]) -> None:
    """Fails if a test in the output of `cargo nextest list` cannot be found by its name."""
    tests = {binary.id: list(describe_tests(binary, binaries)) for binary in binaries}
    listed = (line.split() for line in listing.splitlines())
    missed = [f"{binary}::{name}" for binary, name in listed if not any(may_contain(t, name) for t in tests[binary])]
    if missed:
        sys.exit(f"{sys.argv[0]} cannot find these tests, so `make test ONE=` would miss them: {' '.join(missed)}")


def build(binaries: list[Binary], options: list[str]) -> Any:
    command = ["cargo", "nextest", "list", "--locked", "--list-type=binaries-only", "--message-format=json"]
    command += dict.fromkeys(argument for binary in binaries for argument in binary.arguments())
    built = subprocess.run([*command, "--package=shared-features", *options], stdout=subprocess.PIPE, check=False)
    if built.returncode != 0:
        sys.exit(built.returncode)
    return json.loads(built.stdout)


def build_all(binaries: list[Binary], options: list[str], *, optimised: bool) -> Any:
    """Builds in up to two groups, because a profile cannot distinguish a library from its unit tests."""
    plain = [] if optimised else [binary for binary in binaries if binary.id in UNOPTIMISED]
    others = [binary for binary in binaries if binary not in plain]
    overrides = [f"--config=profile.dev.package.{package}.opt-level=0" for package in UNOPTIMISED]
    groups = [build(group, options + extra) for group, extra in [(plain, overrides), (others, [])] if group]
    merged = groups[-1]
    merged["rust-binaries"] |= groups[0]["rust-binaries"]
    return merged


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("metadata", type=Path, help="a file with the output of `cargo metadata`")
    parser.add_argument("--text", default="", help="build only the binaries with a test whose name may contain this")
    parser.add_argument("--only", nargs="+", metavar="ID", help="build only these binaries")
    parser.add_argument("--optimised", action="store_true", help="optimise the unit tests like the libraries")
    parser.add_argument("--release", action="store_true")
    parser.add_argument("--verify", action="store_true", help="only check the list of tests on standard input")
    arguments = parser.parse_args()
    binaries = list(find_binaries(json.loads(arguments.metadata.read_text())))
    if arguments.verify:
        verify(sys.stdin.read(), binaries)
        return
    if unknown := set(arguments.only or []) - {binary.id for binary in binaries}:
        sys.exit(f"there is no test binary {', '.join(sorted(unknown))}")
    chosen = [binary for binary in binaries if arguments.only is None or binary.id in arguments.only]
    if text := arguments.text:
        chosen = [each for each in chosen if any(may_contain(test, text) for test in describe_tests(each, binaries))]
    if not chosen:
        sys.exit(f'no test has "{text}" in its name')
    json.dump(build_all(chosen, ["--release"] if arguments.release else [], optimised=arguments.optimised), sys.stdout)


if __name__ == "__main__":
    main()
