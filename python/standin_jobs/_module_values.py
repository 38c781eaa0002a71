"""The variables of the user's own modules that a stage may read. The script or a file may have set them.

A worker's module is always as its import creates it, because a part of the script's state would be inconsistent. So a
stage is refused if the script has other values. A variable that the code names is compared as a whole.
"""

import ast
import contextlib
import functools
import importlib
import json
import random
import sys
import types
import warnings
from collections.abc import Collection, Iterable, Iterator
from typing import Any, NamedTuple

from ._definitions import global_generator_name, is_importable, namesakes, plain_attributes
from ._fingerprints import remembered_key
from ._keys import KeyMaker
from ._modules import ModuleSource

#: A module's name, and the attributes that lead from it to a value.
VariablePath = tuple[str, ...]

_MAX_DEPTH = 8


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


def is_generator(value: object) -> bool:
    numpy = sys.modules.get("numpy.random")
    kinds = (random.Random, numpy.Generator, numpy.RandomState) if numpy else random.Random
    return isinstance(value, kinds) and not isinstance(value, random.SystemRandom) and not global_generator_name(value)


def _attributes(path: VariablePath, value: object) -> dict[str, object] | None:
    """The attributes of a plain object are separate variables, so that the user can ignore one."""
    return plain_attributes(value) if len(path) < _MAX_DEPTH and not isinstance(value, type) else None


def variables(modules: Collection[str], names: set[str]) -> Iterator[tuple[VariablePath, object]]:
    """The variables with these names in the modules and their definitions, and all attributes of their objects."""

    def named(path: VariablePath, owner: object) -> list[tuple[VariablePath, object]]:
        state = getattr(owner, "__dict__", {})
        return [((*path, name), state[name]) for name in sorted(names & state.keys()) if not name.endswith("__")]

    waiting = [variable for name in modules for variable in named((name,), sys.modules.get(name))]
    visited: set[int] = set()
    for path, value in waiting:
        # Only the script may have imported it.
        if isinstance(value, types.ModuleType) and value.__name__ == ".".join(path):
            continue
        yield path, value
        if id(value) not in visited:
            if isinstance(value, (type, types.FunctionType)) and value.__module__ in modules:
                waiting += named(path, value)
                visited.add(id(value))
            elif attributes := _attributes(path, value):
                waiting += (((*path, name), member) for name, member in attributes.items())
                visited.add(id(value))


class _PartialKeyMaker(KeyMaker):
    """A part that cannot be pickled, such as a lock, counts by its type, and does not hide the other parts."""

    def key(self, value: object) -> str:
        try:
            return super().key(value)
        except (RecursionError, ValueError):
            raise
        except Exception:
            return f"a {type(value).__qualname__}"


def variable_key(path: VariablePath, value: Any) -> str:
    """A definition that can be imported counts by its name. A value that has no key counts by its type."""
    value = value.__func__ if isinstance(value, (classmethod, staticmethod)) else value
    if callable(value) and hasattr(value, "__qualname__") and not hasattr(value, "__self__"):
        is_method = value.__qualname__.split(".")[-2:] == list(path[-2:])
        if isinstance(value, type) or is_method or (hasattr(value, "__module__") and is_importable(value)):
            return f"{getattr(value, '__module__', '')}:{value.__qualname__}"
    if (attributes := _attributes(path, value)) is not None:
        return f"a {type(value).__qualname__} with {sorted(attributes)}"
    with contextlib.suppress(Exception):
        return remembered_key(_PartialKeyMaker(namesakes([])), value)
    return f"a {type(value).__qualname__}"


class VariableChecker:
    """Compares a worker's modules with the script's. Its tasks may change a variable after that."""

    def __init__(self) -> None:
        self._agreed: dict[VariablePath, str] = {}

    def compare(self, keys: dict[VariablePath, str]) -> list[VariablePath]:
        """Returns the variables that have never had the script's value."""
        for path, key in keys.items() - self._agreed.items():
            own: object = importlib.import_module(path[0])
            for name in path[1:]:
                own = getattr(own, "__dict__", {}).get(name, self)
            if variable_key(path, own) == key:
                self._agreed[path] = key
        different = {path for path, key in keys.items() if self._agreed.get(path) != key}
        return sorted(path for path in different if path[:-1] not in different)


def describe_differences(paths: list[VariablePath]) -> str:
    names = [".".join(path) for path in paths]
    listed = ", ".join(f"`{name}`" for name in names)
    return (
        f"{listed} {'has' if len(names) == 1 else 'have'} another value in the script than in its tasks, which import "
        f"{paths[0][0]} again. Assign it in an `initializer` too, or only pass it to the task. If it affects "
        f"no result, or the task sets it, pass ignore={json.dumps(names)}"
    )
