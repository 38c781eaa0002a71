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
ITEM = re.compile(
    r'^(?P<indent> *)(?:(?:#\[path = "(?P<path>[^"]+)"\]\s*)?(?:pub\S* )?mod (?P<module>\w+)(?:;|(?P<inline> \{))'
    r"|#\[(?:tokio::)?test\b.*?^\s*(?:async )?fn (?P<test>\w+))",
    re.MULTILINE | re.DOTALL,
)
FUNCTION = re.compile(r"\bfn (\w+)")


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
    def tests(self) -> set[str]:
        """The full names of its tests, and some that only look like one."""
        return set(find_tests(self.root, self.root.parent, self.id))

    def arguments(self) -> list[str]:
        return [f"--package={self.package}", "--lib" if self.kind == "lib" else f"--{self.kind}={self.name}"]


def find_binaries(metadata: dict[str, Any]) -> Iterator[Binary]:
    for package in metadata["packages"]:
        for target in package["targets"]:
            if target["test"]:
                kind = target["kind"][0].replace("proc-macro", "lib")
                yield Binary(package["name"], kind, target["name"], Path(target["src_path"]))


def find_tests(file: Path, directory: Path, prefix: str) -> Iterator[str]:
    """Follows the modules of a formatted file, whose submodules are in `directory`."""
    source = file.read_text()
    enclosing: list[str] = []
    for item in ITEM.finditer(source):
        del enclosing[len(item["indent"]) // 4 :]
        parent, name = "::".join([prefix, *enclosing]), item["module"]
        if test := item["test"]:
            yield f"{parent}::{test}"
            if "macro_rules!" in source:
                # A macro may name its modules after the file's functions.
                yield from (f"{parent}::{function}::{test}" for function in FUNCTION.findall(source))
        elif item["inline"]:
            enclosing.append(name)
        elif item["path"]:
            child = file.parent / item["path"]
            yield from find_tests(child, child.parent, f"{parent}::{name}")
        else:
            home = directory.joinpath(*enclosing, name)
            for child in filter(Path.is_file, [home.with_suffix(".rs"), home / "mod.rs"]):
                yield from find_tests(child, home, f"{parent}::{name}")


def verify(listing: str, binaries: list[Binary]) -> None:
    """Fails if a test in the output of `cargo nextest list` cannot be found by its name."""
    listed = {"::".join(line.split()) for line in listing.splitlines()}
    missed = sorted(listed.difference(*(binary.tests for binary in binaries)))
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
    """Builds in groups: a profile cannot tell a library from its unit tests, and `--lib` applies to all packages."""
    plain = [] if optimised else [binary for binary in binaries if binary.id in UNOPTIMISED]
    libraries = [binary for binary in binaries if binary.kind == "lib" and binary not in plain]
    others = [binary for binary in binaries if binary.kind != "lib"]
    overrides = [f"--config=profile.dev.package.{package}.opt-level=0" for package in UNOPTIMISED]
    groups = [(plain, overrides), (libraries, []), (others, [])]
    *earlier, merged = (build(group, options + extra) for group, extra in groups if group)
    for built in earlier:
        merged["rust-binaries"] |= built["rust-binaries"]
    return merged


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("metadata", type=Path, help="a file with the output of `cargo metadata`")
    parser.add_argument("--text", action="append", help="build only the binaries that have this in a test's name")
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
    if texts := arguments.text:
        chosen = [binary for binary in chosen if any(text in test for test in binary.tests for text in texts)]
        if not chosen:
            sys.exit(f"no test has this in its name: {' '.join(texts)}")
    json.dump(build_all(chosen, ["--release"] if arguments.release else [], optimised=arguments.optimised), sys.stdout)


if __name__ == "__main__":
    main()
