"""The variables of the user's own modules that a stage may read. The script or a file may have set them.

A worker's module is always as its import creates it, because a part of the script's state would be inconsistent. So a
stage is refused if the script has other values. Names with an underscore are the module's own state, such as caches.
"""

import ast
import contextlib
import functools
import importlib
import pathlib
import random
import sys
import types
import warnings
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from ._definitions import global_generator_name, namesakes
from ._errors import Permanent
from ._fingerprints import remembered_key
from ._keys import KeyMaker
from ._modules import ModuleSource

#: A module's name, and the attributes that lead from it to a value.
VariablePath = tuple[str, ...]

_SCALARS = {type(None), bool, int, float, complex, str, bytes, pathlib.PosixPath, pathlib.PurePosixPath}
_MAX_DEPTH = 20


class Mentions(NamedTuple):
    """The identifiers and the text constants in some code."""

    names: set[str]
    constants: set[str]


@functools.lru_cache(maxsize=4096)
def _mentions_by_name(text: bytes) -> dict[str, Mentions]:
    """What the top-level statements that define each name mention."""
    found: dict[str, Mentions] = {}
    with contextlib.suppress(SyntaxError, ValueError), warnings.catch_warnings():
        warnings.simplefilter("ignore")
        for statement in ast.parse(text).body:
            for name, source in _definitions(statement):
                mentions = found.setdefault(name, Mentions(set(), set()))
                for node in ast.walk(source):
                    if isinstance(node, ast.Constant) and isinstance(node.value, str):
                        mentions.constants.add(node.value)
                    elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Load):
                        mentions.names.add(node.id)
                    elif isinstance(node, (ast.Attribute, ast.alias)):
                        mentions.names.add(node.name if isinstance(node, ast.alias) else node.attr)
    return found


def _definitions(node: ast.AST) -> Iterator[tuple[str, ast.AST]]:
    if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef, ast.alias)):
        yield getattr(node, "asname", None) or node.name, node
    elif isinstance(node, (ast.Assign, ast.AnnAssign, ast.AugAssign)):
        targets = node.targets if isinstance(node, ast.Assign) else [node.target]
        yield from ((it.id, node) for target in targets for it in ast.walk(target) if isinstance(it, ast.Name))
    else:
        for child in ast.iter_child_nodes(node):
            yield from _definitions(child)


def follow(mentions: Mentions, sources: Iterable[ModuleSource]) -> None:
    """Adds what the definitions of the mentioned names mention in turn."""
    modules, waiting = [_mentions_by_name(source.text) for source in sources], list(mentions.names)
    for name in waiting:
        for found in (module[name] for module in modules if name in module):
            waiting += found.names - mentions.names
            mentions.names.update(found.names)
            mentions.constants.update(found.constants)


def _is_plain(value: object, depth: int = 0) -> bool:
    """Only such data has no identity, and belongs to no process."""
    if isinstance(value, (tuple, list, set, frozenset, dict)) and type(value).__module__ == "builtins":
        members = [*value, *value.values()] if isinstance(value, dict) else value
        is_flat = _SCALARS.issuperset(map(type, members))
        return is_flat or (depth < _MAX_DEPTH and all(_is_plain(it, depth + 1) for it in members))
    return type(value) in _SCALARS


def is_generator(value: object) -> bool:
    numpy = sys.modules.get("numpy.random")
    kinds = (random.Random, numpy.Generator, numpy.RandomState) if numpy else random.Random
    return isinstance(value, kinds) and not isinstance(value, random.SystemRandom) and not global_generator_name(value)


def variables(modules: Iterable[str], names: set[str]) -> Iterator[tuple[VariablePath, object]]:
    """The generators and the public plain data with one of these names in a module, or in its classes and objects."""

    def select(owner: object) -> list[tuple[str, object]]:
        state = getattr(owner, "__dict__", {})
        used = ((name, state[name]) for name in sorted(names & state.keys()))
        return [(name, value) for name, value in used if name[0] != "_" or is_generator(value)]

    for module in modules:
        for name, value in select(sys.modules.get(module)):
            if is_generator(value) or _is_plain(value):
                yield (module, name), value
            elif getattr(value, "__module__", None) in (module, "argparse") or type(value) is types.SimpleNamespace:
                yield from (((module, name, it), member) for it, member in select(value) if _is_plain(member))


class VariableChecker:
    """Compares a worker's modules with the script's. Its tasks may change a variable after that."""

    def __init__(self) -> None:
        self._agreed: dict[VariablePath, str] = {}

    def check(self, keys: dict[VariablePath, str]) -> None:
        for path, key in keys.items() - self._agreed.items():
            own = functools.reduce(lambda it, name: getattr(it, name, it), path[1:], importlib.import_module(path[0]))
            if not _is_plain(own) or remembered_key(KeyMaker(namesakes([])), own) != key:
                name = ".".join(path)
                raise Permanent(
                    f"`{name}` has another value in the script than in its tasks, which import {path[0]} again. Pass "
                    f"the value to the task instead. If it affects no result, or the task sets it, pass "
                    f'ignore=["{name}"]'
                )
            self._agreed[path] = key
