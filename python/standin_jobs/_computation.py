"""Everything that a stage's function reaches, by name: values as parameters, and functions and modules as code.

The engine compares these between processes and between runs. Jobs store their digests, so a change of a name or of a
key makes a resumed job compute its stages again.

A stage's code is taken from the definitions that its pickle contains.
"""

import contextlib
import functools
import hashlib
import inspect
import itertools
import os
import re
import sys
import types
from collections.abc import Collection, Iterable, Iterator
from typing import Any

from ._bindings import WithoutInput
from ._captures import attribute_paths, captures, imported_modules
from ._definitions import CACHED_FUNCTION, DEFINITION_TYPES, is_importable, is_top_level, plain_attributes
from ._files import file_names
from ._fingerprints import remembered_key
from ._keys import KeyMaker
from ._module_values import Mentions, VariablePath, follow, is_generator, variable_key, variables
from ._modules import ModuleSource

#: Every task checks the files that the function names, and stores their versions.
_MAX_FILE_NAMES = 256
_SAMPLED_MEMBERS = 10


def _positional_names(function: Any) -> Iterator[str]:
    with contextlib.suppress(TypeError, ValueError):
        parameters = inspect.signature(function, follow_wrapped=False).parameters.values()
        yield from (it.name for it in parameters if it.kind in (it.POSITIONAL_ONLY, it.POSITIONAL_OR_KEYWORD))


def _add_mentions(mentions: Mentions, code: types.CodeType) -> None:
    mentions.names.update(code.co_names)
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            _add_mentions(mentions, constant)
        elif isinstance(constant, str):
            mentions.constants.add(constant)


def _is_plain(value: object, depth: int = 3) -> bool:
    """Whether only a change of its content changes its key. Other objects may fill a cache when they are read."""
    if isinstance(value, (list, tuple, set, dict)) and type(value).__module__ == "builtins":
        members = itertools.islice(value.values() if isinstance(value, dict) else value, _SAMPLED_MEMBERS)
        return depth == 0 or all(_is_plain(member, depth - 1) for member in members)
    # The arrays and numbers of NumPy have no attributes.
    return (type(value).__module__ in ("builtins", "numpy") and not hasattr(value, "__dict__")) or is_generator(value)


def _unwrapped(value: Any) -> Any:
    is_compiled = str(type(value).__module__).startswith("numba.")
    return getattr(value, "__wrapped__", value) if is_compiled or isinstance(value, CACHED_FUNCTION) else value


class Computation:
    def __init__(self, maker: KeyMaker, ignored: Collection[str]) -> None:
        self._maker = maker
        self._ignored = set(ignored)
        #: Several variables can have one name.
        self._keys: dict[str, dict[str, set[str]]] = {"parameters": {}, "references": {}, "code": {}}
        self._visited: dict[int, str] = {}
        self.files: set[bytes] = set()
        #: Those that ignored variables name.
        self.ignored_files: set[bytes] = set()
        #: The parameters whose keys may change although they are only read.
        self.unstable: set[str] = set()
        self.modules: set[str] = set()
        self._mentions = Mentions(set(), set())
        #: The variables that are random generators.
        self.generators: list[str] = []
        #: The keys of the variables in the user's modules, which the workers must have too.
        self.module_values: dict[VariablePath, str] = {}
        self._possible_files: set[bytes] = set()
        #: The values that cannot be compared, each with the reason.
        self.errors: dict[str, Exception] = {}
        # Each version has its own bytecode.
        self.add_code("Python", f"{sys.version_info.major}.{sys.version_info.minor}")

    def _is_ignored(self, name: str) -> bool:
        """An attribute goes with its object, and a function's variable can be named without the function."""
        for ignored in self._ignored:
            if f".{ignored}." in f".{name}.":
                self._ignored.add(name)
                return True
        return False

    def _add(self, kind: str, name: str, value: object) -> None:
        if kind == "code" or not self._is_ignored(name):
            try:
                self._keys[kind].setdefault(name, set()).add(remembered_key(self._maker, value))
            except Exception as error:
                self.errors[name] = error

    def add_code(self, name: str, version: object) -> None:
        self._add("code", name, version)

    def add_parameter(self, name: str, value: object) -> None:
        self._add("parameters", name, value)

    def add_stage_function(self, function: Any, has_name: bool) -> None:
        function = function.function if isinstance(function, WithoutInput) else function
        self._add_callable("", function)
        while isinstance(function, functools.partial):
            function = function.func
        # Nothing else tells an edited lambda from another one.
        if getattr(function, "__name__", "") == "<lambda>" and not has_name:
            self.add_parameter("<lambda>", function.__code__)

    def add_setup(self, setup: object) -> None:
        if setup is not None:
            self._add_callable("initializer", setup)

    def _add_callable(self, name: str, function: Any) -> None:
        """The names of its variables start with `name`, which is empty for the stage's own function."""
        prefix = name and f"{name}."
        bound: dict[str, object] = {}
        while isinstance(function, functools.partial):
            names = _positional_names(function.func)
            values = {next(names, f"argument {at + 1}"): value for at, value in enumerate(function.args)}
            bound, function = values | function.keywords | bound, function.func
        for variable, value in bound.items():
            self._add_variable(prefix + variable, value)
        # Otherwise a new argument would count as a part of a fix, although it replaces a default.
        if bound or not name:
            self.add_parameter(f"{prefix}<bound arguments>", sorted(bound))
        owner = getattr(function, "__self__", None) if inspect.isroutine(function) else None
        if not (owner is None or isinstance(owner, types.ModuleType)):
            self._add_variable(f"{prefix}self", owner)
        function = _unwrapped(getattr(function, "__func__", function))
        if not (inspect.isroutine(function) or isinstance(function, type)):
            self._add_variable(name or "self", function)
            return
        is_own = not isinstance(function, DEFINITION_TYPES) or not is_importable(function)
        module = "" if is_own else function.__module__
        self._add("references", name or "<function>", (module, getattr(function, "__qualname__", "")))
        if is_own and isinstance(function, types.FunctionType):
            self._add_function(function, prefix, bound.keys())

    def _add_function(self, function: types.FunctionType, prefix: str | None, bound: Collection[str] = ()) -> None:
        """Without a prefix, the key of some other value has the function's closure and defaults."""
        if id(function) in self._visited:
            if prefix and function.__closure__:
                self._add("references", f"{prefix}<function>", self._visited[id(function)])
            return
        self._visited[id(function)], code = prefix or "", function.__code__
        # The key of a lambda has its code too.
        if prefix is not None or code.co_name != "<lambda>":
            arguments = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
            self.add_code(function.__qualname__, (code, arguments, getattr(code, "co_exceptiontable", None)))
        self.modules.update(imported_modules(code))
        _add_mentions(self._mentions, code)
        for variable, value, is_global, _ in captures(function):
            if is_global or (prefix is not None and variable not in bound):
                name = variable if is_global else f"{prefix}{variable}"
                self._add_variable(name, value, attribute_paths(code, variable))
        for attribute, value in vars(function).items() if prefix is not None else ():
            if not attribute.startswith("_"):
                self._add_variable(f"{prefix or function.__name__ + '.'}{attribute}", value)

    def _add_variable(self, name: str, value: Any, uses: Iterable[tuple[str, ...]] = ((),)) -> None:
        """`uses` are the attributes that follow each use of the variable."""
        value = _unwrapped(value)
        if self._is_ignored(name):
            self.ignored_files.update(file_names(value))
            return
        if isinstance(value, types.ModuleType):
            self._add("references", name, value.__name__)
            self.modules.update(".".join([value.__name__, *path]) for path in uses)
        elif isinstance(value, (type, types.FunctionType, types.MethodType, functools.partial)):
            self._add_callable(name, value)
            # Its name may be that of another one.
            if self._maker.is_ambiguous(value):
                self.add_parameter(name, value)
        elif (attributes := plain_attributes(value)) is not None:
            self._add_object(name, value, attributes, {path[0] if path else "" for path in uses})
        else:
            self._add_value(name, value)

    def _add_value(self, name: str, value: object) -> None:
        self.add_parameter(name, value)
        is_ignored = self._is_ignored(name)
        if not _is_plain(value):
            self.unstable.add(name)
        (self.ignored_files if is_ignored else self.files).update(file_names(value))
        if is_generator(value) and not is_ignored:
            self.generators.append(name)

    def _add_object(self, name: str, value: object, attributes: dict[str, object], used: set[str]) -> None:
        """Each attribute is a parameter, so that a message can name it, and the user can ignore it."""
        if (
            not used
            or not used <= attributes.keys()
            or any(hasattr(getattr(type(value), it, 0), "__set__") for it in used)
        ):
            used = set(attributes)
            self.add_parameter(name, type(value))
            self.add_parameter(f"{name}.<attribute names>", sorted(used))
        for attribute in used:
            self._add_value(f"{name}.{attribute}", attributes[attribute])

    def add_definitions(self, functions: Iterable[Any], classes: Iterable[type]) -> None:
        """Takes all of the script's definitions that the workers get, including those in values and in inputs."""
        for function in sorted(map(_unwrapped, functions), key=lambda it: getattr(it, "__qualname__", "")):
            if isinstance(function, types.FunctionType) and id(function) not in self._visited:
                self._add_function(function, f"{function.__qualname__}." if is_top_level(function) else None)
        for kind in classes:
            members = {name: value for name, value in vars(kind).items() if not name[0] == name[-1] == "_"}
            members.pop("_abc_impl", None)
            self.add_code(kind.__qualname__, ([base.__qualname__ for base in kind.__bases__], sorted(members)))
            for name, value in members.items():
                if not hasattr(type(value), "__get__"):
                    self._add_value(f"{kind.__qualname__}.{name}", value)
            # Libraries such as pydantic remove the fields from the class, and describe them here.
            if "__signature__" in vars(kind):
                self._add_signature(kind)

    def _add_signature(self, kind: type) -> None:
        with contextlib.suppress(TypeError, ValueError):
            for name, field in inspect.signature(kind).parameters.items():
                self.add_code(f"{kind.__qualname__}.{name}", re.sub(r" at 0x\w+", "", repr(field.annotation)))
                if field.default is not field.empty:
                    self._add_value(f"{kind.__qualname__}.{name}", field.default)

    def add_modules(self, sources: dict[str, ModuleSource], imported: Iterable[str]) -> None:
        """Takes the user's modules that the stage reaches, and the names of the definitions that it imports."""
        self._mentions.names.update(imported)
        follow(self._mentions, sources.values())
        for name, source in sources.items():
            file = name.replace(".", "/") + ("/__init__.py" if source.is_package else ".py")
            self.add_code(file, hashlib.sha256(source.text).hexdigest())

    def add_module_variables(self, modules: Collection[str], are_parameters: bool) -> None:
        # `getattr` takes a name as text.
        for path, value in variables(modules, self._mentions.names | self._mentions.constants):
            name = ".".join(path)
            if self._is_ignored(name):
                self.ignored_files.update(file_names(value))
                continue
            if is_generator(value):
                self.generators.append(name)
                continue
            key = self.module_values[path] = variable_key(path, value)
            if are_parameters:
                is_reference = callable(value) or isinstance(value, types.ModuleType)
                self._keys["references" if is_reference else "parameters"].setdefault(name, set()).add(key)
                self.files.update(() if is_reference else file_names(value))

    def add_constants(self) -> None:
        """Text in the code may name a file, or a variable of the environment."""
        names, constants = self._mentions
        environment = set(os.environ)
        self._possible_files.update(name for text in constants for name in file_names(text))
        for text in constants if names & {"environ", "getenv"} else ():
            # Tasks do not get the settings, and get their own GPUs.
            is_inherited = not text.startswith("STANDIN_") and text != "CUDA_VISIBLE_DEVICES"
            if is_inherited and (re.fullmatch(r"[A-Z][A-Z0-9_]*", text) or text in environment):
                self.add_parameter(f"${text}", os.environ.get(text))

    def warnings(self) -> list[str]:
        too_many = (
            f"a stage's variables name {len(self.files)} files, but only the first {_MAX_FILE_NAMES} are checked for "
            "changes. Pass each task its files as its input, or use `--redo` after a change"
        )
        return [too_many] if len(self.files) > _MAX_FILE_NAMES else []

    def changes_since(self, earlier: "Computation") -> list[str]:
        before = earlier._keys["parameters"]
        return [name for name, keys in self._keys["parameters"].items() if before.get(name, keys) != keys]

    def to_call(self) -> dict[str, object]:
        call: dict[str, object] = {
            kind: {name: "\n".join(sorted(keys)) for name, keys in named.items()} for kind, named in self._keys.items()
        }
        for kind, files in (
            ("files", self.files),
            ("possible_files", self._possible_files),
            ("ignored_files", self.ignored_files),
        ):
            call[kind] = [list(name) for name in sorted(files)[:_MAX_FILE_NAMES]]
        return call | {"ignored": sorted(self._ignored)}
