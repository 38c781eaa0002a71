"""Pickles results and saved progress, which other machines read.

A class or function of the script is pickled by its name. A copy would be unequal to the original, would have global
variables of its own, and would ignore a fix. What a task has defined has no such name, so it is copied. So is a
function that needs the state in the same pickle. Where neither is certain to be right, the user gets a warning.

Pickles refer to a name through `script_definition`. Classes that share a name also get a digest of their constants and
closures, and lambdas one of their code. Those classes and all functions travel with a copy of up to 64 KiB, for a
process in which no name matches. A function that is too large for that copy gets a placeholder, which raises an error
when it is called.

Other definitions go by value. Reading them always creates new ones, which in progress use the global variables of the
task. Closures in one pickle keep sharing their variables. In a result, a function also goes by value if its closure or
defaults reach a mutable object in the same pickle, or if it uses data and a copied function calls it. `_captures`
searches about 1,000 objects for that.
"""

import contextlib
import functools
import hashlib
import importlib
import io
import pickle
import sys
import types
import weakref
from collections.abc import Callable, Collection, Mapping
from typing import Any

import cloudpickle

from . import _process
from ._arrays import is_numpy, separated_views
from ._captures import captures, is_data, mutable_ids, reachable
from ._code import ClosurePickler
from ._definitions import (
    DEFINITION_TYPES,
    full_name,
    global_generator_name,
    is_importable,
    is_made_in,
    is_top_level,
    loaded_classes,
    look_up,
    module_attribute,
    namesakes,
    running_scopes,
    scope_of,
)
from ._frames import MAX_BODY_BYTES
from ._handles import Stored
from ._keys import KeyMaker

#: The classes and functions that a stage's function and inputs use, and that cannot be imported.
Definitions = Mapping[str, Any]

#: Their pickles refer to no class and have no buffer.
PLAIN_TYPES = (int, float, bool, str, bytes, type(None))
_MAX_COPY_BYTES = 64 << 10
_copies: weakref.WeakKeyDictionary[Any, bytes] = weakref.WeakKeyDictionary()
#: The name of a function whose only purpose is to lead to a worker's copy of the script's global variables.
_SCRIPT_GLOBALS = "<globals>"
_report_once = functools.cache(_process.report)


def _suffix(key: str) -> str:
    return "#" + hashlib.sha256(key.encode(errors="surrogatepass")).hexdigest()[:32]


def name_classes(kinds: Collection[type]) -> dict[str, type]:
    """Adds a digest to a name that several classes have. Leaves out those that still cannot be told apart."""
    ambiguous = namesakes(kinds)
    groups: dict[str, list[type]] = {}
    for kind in kinds:
        with contextlib.suppress(TypeError, ValueError, RecursionError):
            name = full_name(kind) + (_suffix(KeyMaker(ambiguous).key(kind)) if id(kind) in ambiguous else "")
            groups.setdefault(name, []).append(kind)
    return {name: group[0] for name, group in groups.items() if len(group) == 1}


def only_classes(definitions: Definitions) -> dict[str, type]:
    return {name: kind for name, kind in definitions.items() if isinstance(kind, type)}


def name_functions(functions: Collection[Any]) -> dict[str, Any]:
    """Leaves out those that share a name, and those of finished calls, whose variables are their own state."""
    running = running_scopes()
    # A decorator's wrapper has taken over their names.
    wrapped = {id(getattr(function, "__wrapped__", None)) for function in functions}
    groups: dict[str, list[object]] = {}
    for function in (function for function in functions if id(function) not in wrapped):
        code = getattr(function, "__code__", None)
        has_no_closure = code and code.co_freevars in ((), ("__class__",))
        if scope_of(function) in running or (has_no_closure and not mutable_ids(function, through_globals=False)):
            suffix = _suffix(KeyMaker().key(code)) if code and code.co_name == "<lambda>" else ""
            groups.setdefault(full_name(function) + suffix, []).append(function)
    named = {name: group[0] for name, group in groups.items() if len(group) == 1}
    named[_SCRIPT_GLOBALS] = types.FunctionType((lambda: None).__code__, vars(sys.modules["__main__"]))
    return named | {full_name(function): function for function in functions if is_top_level(function)}


def script_definition(name: str, copy: bytes = b"") -> object:
    """Stored pickles refer to this function by its name."""
    module, _, path = name.partition(":")
    found = look_up(module, path) if module == "__main__" else None
    if isinstance(found, DEFINITION_TYPES) and (not copy or full_name(found) == name):
        return found
    if not copy:
        raise pickle.UnpicklingError(f"the script has no class or function {path}")
    return loads(copy, {})


def missing_function(name: str, /, *_arguments: object, **_keywords: object) -> None:
    """Keeps the rest of a value readable. Stored pickles refer to this function by its name."""
    raise LookupError(
        f"the script no longer has the stored function `{name}`, of which no copy could be kept. Undo the change to "
        "it, or call `job.revise` before the stage"
    )


def module_globals(name: str) -> dict[str, Any]:
    """Stored pickles refer to this function by its name."""
    try:
        return vars(importlib.import_module(name))
    except ImportError:
        return {"__name__": name}


def set_function_state(function: types.FunctionType, saved: tuple[Callable[..., None], Any]) -> None:
    """Restores only the global variables that the task lacks. Stored pickles refer to this function by its name."""
    set_state, (attributes, slots) = saved
    missing = {name: value for name, value in slots["__globals__"].items() if name not in function.__globals__}
    set_state(function, (attributes, slots | {"__globals__": missing}))


class _LiveGlobals:
    """Is read as the global variables of a module, or else of the stage's copy of the script."""

    def __init__(self, owner: object) -> None:
        self._owner = owner

    def __reduce__(self) -> tuple[Any, ...]:
        if isinstance(self._owner, str):
            return module_globals, (self._owner,)
        return getattr, (self._owner, "__globals__")


def _short_name(definition: object) -> str:
    return full_name(definition).partition(":")[2]


def _copy_of(definition: object) -> bytes:
    """If its variables are large or cannot be pickled, this is empty for a class, and a placeholder for a function."""
    if definition not in _copies:
        placeholder = functools.partial(missing_function, _short_name(definition))
        _copies[definition] = b"" if isinstance(definition, type) else pickle.dumps(placeholder, protocol=5)
        with contextlib.suppress(Exception):
            file = io.BytesIO()
            ClosurePickler(file, protocol=5).dump(definition)
            if file.tell() <= _MAX_COPY_BYTES:
                _copies[definition] = file.getvalue()
    return _copies[definition]


class _ValuePickler(ClosurePickler):
    def __init__(self, file: io.BytesIO, definitions: Definitions, is_progress: bool, to_copy: set[Any]) -> None:
        super().__init__(file, protocol=5)
        self._is_progress = is_progress
        self._definitions = definitions
        self._to_copy = to_copy
        #: The functions that the pickle refers to by their names.
        self._named: list[Any] = []
        #: The classes and functions of which the pickle has a copy.
        self.copied: list[Any] = []
        self.arrays: list[Any] = []

    @functools.cached_property
    def _names(self) -> dict[int, str]:
        """A class that has been pickled by value has lost its qualified name."""
        return {id(definition): name for name, definition in self._definitions.items()}

    @functools.cached_property
    def _stored_ids(self) -> set[int]:
        """Valid only after `dump`."""
        return set(self.memo.copy())

    def _is_partly_stored(self, value: object, *, through_globals: bool) -> bool:
        return any(it in self._stored_ids for it in mutable_ids(value, through_globals=through_globals))

    def separated_functions(self) -> set[Any]:
        """The functions whose names would separate them from state in this pickle, which copies of them would use."""
        # A copy in a result takes the task's global variables along, and its helpers must see the same ones.
        helpers = set() if self._is_progress else {id(it.value) for copy in self.copied for it in captures(copy)}
        return {
            function
            for function in self._named
            if isinstance(function, types.FunctionType)
            if self._is_partly_stored(function, through_globals=False)
            or (id(function) in helpers and any(map(is_data, reachable(function, through_globals=True))))
        }

    def separation_error(self, function: Any) -> pickle.PicklingError:
        """A name would miss the restored state, and a copy would miss changes to the function's other variables."""
        own = (it for it in captures(function) if not it.is_global)
        name = next((it.name for it in own if self._is_partly_stored(it.value, through_globals=False)), "variables")
        return pickle.PicklingError(
            f"it contains both `{_short_name(function)}` and all or part of that function's `{name}`, which a restore "
            "would separate. Make that value a parameter without a default. If it never changes, you can instead give "
            "the function a `copy.deepcopy` of it"
        )

    def warn_of_unstored_state(self) -> None:
        """Nothing shows whether the reader expects a function to use the stored variables or the live ones."""
        uses = [(function, it) for function in self._named for it in captures(function)]
        if self._is_progress:
            uses += [(function, it) for function in self.copied for it in captures(function) if it.is_global]
        for function, it in uses:
            is_own_state = not it.is_global and (it.is_assigned or mutable_ids(it.value, through_globals=False))
            if is_own_state or self._is_partly_stored(it.value, through_globals=True):
                _report_once(
                    f"standin: {'the progress' if self._is_progress else 'a result'} contains "
                    f"`{_short_name(function)}`, which uses `{it.name}`. When it is read, the function uses the "
                    f"script's `{it.name}`, not a stored copy. If a task changes that state, results can be wrong: "
                    "pass it to the function as an argument"
                )

    def _reduce_with_live_globals(self, function: types.FunctionType) -> Any:
        reduced, owner = super().reducer_override(function), function.__globals__.get("__name__", "")
        if function.__globals__ is getattr(self._definitions.get(_SCRIPT_GLOBALS), "__globals__", None):
            owner = self._definitions[_SCRIPT_GLOBALS]
        elif function.__globals__ is not getattr(sys.modules.get(owner), "__dict__", None):
            return reduced
        if reduced is NotImplemented:
            return reduced
        make, (code, _, *rest), state, _, _, set_state = reduced
        return make, (code, _LiveGlobals(owner), *rest), (set_state, state), None, None, set_function_state

    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, DEFINITION_TYPES):
            is_in_script = value.__module__ == "__main__" and is_top_level(value)
            name = self._names.get(id(value), full_name(value) if is_in_script else None)
            if name and (isinstance(value, type) or value not in self._to_copy):
                if not isinstance(value, type):
                    self._named.append(value)
                # A digest can differ in another process, and a fix can change it or remove a function.
                needs_copy = "#" in name or not isinstance(value, type)
                return script_definition, ((name, _copy_of(value)) if needs_copy else (name,))
            if not is_importable(value):
                self.copied.append(value)
                if self._is_progress and isinstance(value, types.FunctionType):
                    return self._reduce_with_live_globals(value)
        elif is_numpy(value, "ndarray"):
            self.arrays.append(value)
            if type(value) is sys.modules["numpy"].ndarray and not value.flags.writeable:
                # A part of a shared array would stay read-only.
                return value.copy(order="A").__reduce_ex__(5)
        elif not self._is_progress and (generator := global_generator_name(value)):
            return module_attribute, generator
        return super().reducer_override(value)


class _PicklerWithoutGlobals(_ValuePickler):
    """Shows what progress itself contains. The global data of its copied functions is stored only as a fallback."""

    def _reduce_with_live_globals(self, function: types.FunctionType) -> Any:
        used = (it.value for it in captures(function) if not it.is_global or isinstance(it.value, types.FunctionType))
        return object, (), [vars(function), *used]


class _ClassFinder(cloudpickle.Pickler):  # type: ignore[misc]
    def __init__(self) -> None:
        super().__init__(io.BytesIO(), protocol=5, buffer_callback=lambda _: None)
        self.found: list[type] = []

    def reducer_override(self, value: object) -> Any:
        if isinstance(value, type) and not is_importable(value):
            self.found.append(value)
            return script_definition, (full_name(value),)
        return super().reducer_override(value)


def classes_in(value: object) -> dict[str, type]:
    finder = _ClassFinder()
    finder.dump(value)
    return name_classes(finder.found)


def _load_class(make: Callable[..., type], *arguments: object) -> type:
    # With its tracking id, cloudpickle would find the original class, and replace its methods by copies.
    kind = make(*arguments[:-2], None, arguments[-1])
    loaded_classes.add(kind)
    return kind


class _ValueUnpickler(pickle.Unpickler):
    def __init__(self, data: bytes, definitions: Definitions) -> None:
        super().__init__(io.BytesIO(data))
        self._definitions = definitions
        #: The definitions that the pickle has referred to by their names.
        self.named: dict[str, object] = {}

    def find_class(self, module: str, name: str) -> Any:
        # A reference to `self` in the memo would keep the value alive until the next garbage collection.
        found, known, named = super().find_class(module, name), self._definitions, self.named

        def look_up_definition(name: str, copy: bytes = b"") -> object:
            named[name] = known[name] if name in known else script_definition(name, copy)
            return named[name]

        if found is script_definition:
            return look_up_definition
        if module.startswith("cloudpickle") and name in ("_make_skeleton_class", "_make_skeleton_enum"):
            return functools.partial(_load_class, found)
        return found


def loads(data: bytes, definitions: Definitions) -> Any:
    return _ValueUnpickler(data, definitions).load()


def load_stored(handle: Stored[Any], data: bytes) -> Any:
    if not data.endswith(handle._token):
        raise pickle.UnpicklingError("its handle belongs to another job")
    return loads(data, handle._definitions)


def _warn_of_local_definitions(copied: list[Any]) -> None:
    """A resumed task defines them again, and nothing shows whether it needs the saved variables or the new ones."""
    running = running_scopes() if copied else ()
    if local := next((_short_name(it) for it in copied if is_made_in(it, running)), None):
        _report_once(
            f"standin: the progress contains `{local}`, which the running task has defined. A resumed task gets a "
            "copy, which is unequal to it and does not see changes to local variables. Define it at the top level"
        )


def _pickle_progress(value: object, definitions: Definitions) -> bytes:
    file = io.BytesIO()
    pickler = _ValuePickler(file, definitions, is_progress=True, to_copy=set())
    pickler.dump(value)
    if pickler.copied:
        _warn_of_local_definitions(pickler.copied)
        pickler = _PicklerWithoutGlobals(io.BytesIO(), definitions, is_progress=True, to_copy=set())
        pickler.dump(value)
    if separated := pickler.separated_functions():
        raise pickler.separation_error(min(separated, key=_short_name))
    # Restoring the overlap would be wrong for a library that copies on write, such as pandas.
    if separated_views(pickler.arrays, pickler):
        _report_once(
            "standin: the progress contains NumPy arrays that share memory, but a resumed task gets separate copies. "
            "If it writes to one, results can be wrong: save only the base array, and create its views after `restore`"
        )
    pickler.warn_of_unstored_state()
    return file.getvalue()


def _pickle_result(value: object, definitions: Definitions) -> bytes:
    """Only a complete pickle shows which functions must be copied, so it may take several passes."""
    to_copy: set[Any] = set()
    while True:
        file = io.BytesIO()
        pickler = _ValuePickler(file, definitions, is_progress=False, to_copy=to_copy)
        pickler.dump(value)
        if not (separated := pickler.separated_functions()):
            break
        # Before the next pass, whose error would not name the function.
        for name in sorted(map(_short_name, separated)):
            _report_once(
                f"standin: `{name}` is stored as a copy, together with the variables that it uses. The copy is unequal "
                "to it, and sees neither a fix nor changes to the original variables. Pass those as arguments instead"
            )
        to_copy |= separated
    pickler.warn_of_unstored_state()
    return file.getvalue()


def dumps(
    value: object, definitions: Definitions, is_progress: bool = False, named: dict[str, object] | None = None
) -> bytes:
    """Also checks that the value can be read again, because it may be the only copy of hours of work.

    It adds the definitions that the pickle refers to by their names to `named`.
    """
    if type(value) in PLAIN_TYPES:
        data = pickle.dumps(value, protocol=5)
    else:
        data = (_pickle_progress if is_progress else _pickle_result)(value, definitions)
        unpickler = _ValueUnpickler(data, definitions)
        unpickler.load()
        if named is not None:
            named.update(unpickler.named)
    if len(data) > MAX_BODY_BYTES:
        raise pickle.PicklingError(
            f"its {len(data):,} bytes exceed 2 GiB; split it into values that several tasks `store`"
        )
    return data
