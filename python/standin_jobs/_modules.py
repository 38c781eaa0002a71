"""The user's own modules, as opposed to the installed ones. Workers run the source that the script has loaded."""

import ast
import contextlib
import functools
import glob
import importlib.machinery
import importlib.util
import os
import sys
import sysconfig
import types
import warnings
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

_INSTALLED = tuple(os.path.join(path, "") for path in (sysconfig.get_path("stdlib"), os.path.dirname(__file__)))
_PACKAGE_DIRECTORIES = {"site-packages", "dist-packages"}


class ModuleSource(NamedTuple):
    path: str
    text: bytes
    is_package: bool


#: Each module's spec, which a reload replaces, and its source unless it is installed.
_known: dict[str, tuple[object, ModuleSource | None]] = {}
#: For each reloader, the modification time of each module's file when it has last loaded that.
_autoreloaded: dict[object, dict[str, float]] = {}


@functools.lru_cache(maxsize=256)
def _installed_in(directory: str) -> frozenset[str]:
    """The files and directories that an installer has put there, as `pip install --target` does."""
    names: set[str] = set()
    for record in glob.glob(os.path.join(glob.escape(directory), "*.dist-info", "RECORD")):
        with contextlib.suppress(OSError, ValueError), open(record, encoding="utf-8") as file:
            names.update(line.partition(",")[0].partition("/")[0] for line in file)
    return frozenset(names)


def is_installed(path: str, depth: int = 0) -> bool:
    """`depth` is the number of packages that contain the file."""
    parts = path.split(os.sep)
    if path.startswith(_INSTALLED) or _PACKAGE_DIRECTORIES & set(parts):
        return True
    top = max(len(parts) - depth - 1, 0)
    return parts[top] in _installed_in(os.sep.join(parts[:top]))


def _read(spec: Any) -> ModuleSource | None:
    path = spec.origin if isinstance(spec, importlib.machinery.ModuleSpec) else None
    if not isinstance(path, str) or not path.endswith(".py"):
        return None
    is_package = spec.submodule_search_locations is not None
    # Another loader may change the code, so the file alone does not define the module.
    is_plain = type(spec.loader) is importlib.machinery.SourceFileLoader
    if not is_plain or is_installed(path, spec.name.count(".") + is_package):
        return None
    with contextlib.suppress(OSError), open(path, "rb") as file:
        return ModuleSource(os.path.abspath(path), file.read(), is_package)
    return None


def _imported_names(name: str, source: ModuleSource) -> frozenset[str]:
    return _parse_imports(name if source.is_package else name.rpartition(".")[0], source.text)


@functools.lru_cache(maxsize=4096)
def _parse_imports(package: str, text: bytes) -> frozenset[str]:
    names: set[str] = set()
    with contextlib.suppress(SyntaxError, ValueError), warnings.catch_warnings():
        warnings.simplefilter("ignore")
        for node in ast.walk(ast.parse(text)):
            if isinstance(node, ast.Import):
                names.update(alias.name for alias in node.names)
            elif isinstance(node, ast.ImportFrom):
                with contextlib.suppress(ImportError):
                    base = importlib.util.resolve_name("." * node.level + (node.module or ""), package)
                    names.update(f"{base}.{alias.name}" for alias in node.names)
    return frozenset(names)


def _with_parents(name: str) -> Iterator[str]:
    parts = name.split(".")
    return (".".join(parts[: length + 1]) for length in range(len(parts)))


def ipython_shell() -> Any:
    return getattr(sys.modules.get("IPython"), "get_ipython", lambda: None)()


def _reloaders() -> list[Any]:
    """Those of IPython's autoreload. After `%reload_ext`, the earlier ones still run."""
    shell = ipython_shell()
    owners = (getattr(call, "__self__", None) for call in (shell.events.callbacks["pre_run_cell"] if shell else ()))
    return [owner._reloader for owner in owners if owner is not None and type(owner).__name__ == "AutoreloadMagics"]


def _forget_autoreloaded() -> None:
    """That extension can change a module without replacing its spec."""
    for reloader in _reloaders():
        earlier, times = _autoreloaded.get(reloader, {}), dict(reloader.modules_mtimes)
        for name, loaded in times.items():
            if earlier.get(name, loaded) != loaded:
                _known.pop(name, None)
        _autoreloaded[reloader] = times


class LocalModules:
    """The sources for one stage."""

    def __init__(self) -> None:
        _forget_autoreloaded()
        self.sources: dict[str, ModuleSource] = {}
        for name, module in list(sys.modules.items()):
            # `getattr` would load a lazy module.
            is_module = issubclass(type(module), types.ModuleType) and name != "__main__"
            spec = object.__getattribute__(module, "__dict__").get("__spec__") if is_module else None
            if name not in _known or _known[name][0] is not spec:
                _known[name] = spec, _read(spec) if getattr(spec, "name", None) == name else None
            if source := _known[name][1]:
                self.sources[name] = source

    def _find(self, name: str) -> ModuleSource | None:
        """Also reads a module that only the tasks import."""
        if name not in self.sources and name not in sys.modules:
            parent = name.rpartition(".")[0]
            package = self.sources.get(parent)
            if parent and not (package and package.is_package):
                return None
            path = [os.path.dirname(package.path)] if package else None
            if source := _read(importlib.machinery.PathFinder.find_spec(name, path)):
                self.sources[name] = source
        return self.sources.get(name)

    def reached(self, names: Iterable[str]) -> dict[str, ModuleSource]:
        """Those modules that are local, and all that they import."""
        reached: dict[str, ModuleSource] = {}
        seen: set[str] = set()
        waiting = list(names)
        while waiting:
            for name in _with_parents(waiting.pop()):
                if name not in seen and (source := self._find(name)):
                    reached[name] = source
                    waiting += _imported_names(name, source)
                seen.add(name)
        return reached


class _SourceLoader(importlib.machinery.SourceFileLoader):
    def __init__(self, name: str, source: ModuleSource) -> None:
        super().__init__(name, source.path)
        self._text = source.text

    def get_code(self, fullname: str) -> types.CodeType:
        return compile(self._text, self.path, "exec", dont_inherit=True)


class SourceFinder:
    """Makes a worker import the script's versions of the local modules."""

    def __init__(self) -> None:
        self._sources: dict[str, ModuleSource] = {}

    def use(self, sources: dict[str, ModuleSource]) -> None:
        if self not in sys.meta_path:
            sys.meta_path.insert(0, self)
        if any(name in sys.modules and sources.get(name, old) != old for name, old in self._sources.items()):
            # The other modules may refer to the old version.
            for name in self._sources:
                sys.modules.pop(name, None)
        self._sources |= sources

    def find_spec(self, name: str, _path: object, _target: object = None, /) -> importlib.machinery.ModuleSpec | None:
        source = self._sources.get(name)
        return source and importlib.util.spec_from_file_location(name, source.path, loader=_SourceLoader(name, source))
