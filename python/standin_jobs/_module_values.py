"""The variables of the user's own modules that a stage may read. The script or a file may have set them.

Workers import a module from its source, so they get the script's values afterwards.
"""

import ast
import contextlib
import functools
import importlib
import pathlib
import sys
import warnings
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from ._modules import ModuleSource

#: A module's name, and the attributes that lead from it to a value.
VariablePath = tuple[str, ...]

_SCALARS = (type(None), bool, int, float, complex, str, bytes, pathlib.PosixPath, pathlib.PurePosixPath)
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
        return depth < _MAX_DEPTH and all(type(it) in _SCALARS or _is_plain(it, depth + 1) for it in members)
    return type(value) in _SCALARS


def variables(modules: Iterable[str], names: set[str]) -> Iterator[tuple[VariablePath, object]]:
    """The plain data with one of these names in a module, or in one of its classes or objects."""
    for module in modules:
        namespace = vars(sys.modules[module]) if module in sys.modules else {}
        for name in sorted(it for it in names & namespace.keys() if not it.startswith("__")):
            if _is_plain(value := namespace[name]):
                yield (module, name), value
            elif getattr(value, "__module__", None) in (module, "argparse") or type(value).__module__ == "types":
                state = getattr(value, "__dict__", {})
                used = sorted(it for it in names & state.keys() if not it.startswith("__") and _is_plain(state[it]))
                yield from (((module, name, it), state[it]) for it in used)


class VariableSetter:
    """Gives a worker's modules the script's values. What its tasks then change stays, such as a cache."""

    def __init__(self) -> None:
        #: The owner of each variable, and the key of the value that it was last given.
        self._given: dict[VariablePath, tuple[object, str]] = {}

    def apply(self, values: dict[VariablePath, tuple[str, object]]) -> None:
        for path, (key, value) in values.items():
            owner = functools.reduce(getattr, path[1:-1], importlib.import_module(path[0]))
            given_to, given_key = self._given.get(path, (None, ""))
            own = getattr(owner, path[-1], self)
            # An equal value stays, because other variables may share it.
            is_equal = type(own) is type(value) and _is_plain(own) and own == value
            if not is_equal and (given_to is not owner or given_key != key):
                (setattr if isinstance(owner, type) else object.__setattr__)(owner, path[-1], value)
            self._given[path] = owner, key
