"""A job, as its script sees it."""

import contextlib
import functools
import inspect
import os
import pickle
import sys
import types
import warnings
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import TYPE_CHECKING, Any, Generic, NoReturn, TypeVar, overload

from . import _failures, _frames, _logging, _process, _values
from ._bindings import WithoutInput, bindings_check
from ._computation import Computation
from ._definitions import is_importable, namesakes
from ._errors import JobError, TaskFailed
from ._handles import Stored, handles_in, locations, pickled_handles, to_fetch
from ._interactive import InteractiveSession
from ._keys import KeyMaker, lambda_outline
from ._ledger import mark_work
from ._modules import LocalModules
from ._notebook import around_each_cell
from ._options import StageOptions, check_function, checked_count, stage_call, variable_names
from ._peer import ResponseStream
from ._scopes import Break, OpenSteps, Step, refusing_changes, write_value
from ._session import Session, StagePlace
from ._stage_file import StageWriter, TaskEnvironment, anonymous_file

if TYPE_CHECKING:
    from typing_extensions import Unpack

T = TypeVar("T")
R = TypeVar("R")

MAX_NAME_BYTES = 128
_UNNAMED_ONCE = "once"
_FOR_STAGE = "for_stage"
_ONCE_NOTE = "a value from `once` stays as it was"
# The sources are read as early as possible, because the user may edit them while the script runs.
LocalModules()
around_each_cell(LocalModules)


def _name_of(function: object) -> str:
    while isinstance(function, functools.partial):
        function = function.func
    name: str = getattr(function, "__name__", type(function).__name__)
    return name.encode(errors="replace")[:MAX_NAME_BYTES].decode(errors="ignore")


def _setup(initializer: Callable[..., object] | None, initargs: Iterable[object]) -> "functools.partial[object] | None":
    if initializer is None:
        return None
    if not callable(initializer):
        raise TypeError(f"`initializer` must be a function, not {type(initializer).__name__}")
    return functools.partial(initializer, *initargs)


def _setup_key(setup: "functools.partial[object] | None", maker: KeyMaker) -> object:
    """The script's own functions set the variables of one stage, so their workers cannot serve another."""
    if setup is None:
        return {"shared": ""}
    if inspect.isbuiltin(setup.func) or (inspect.isfunction(setup.func) and is_importable(setup.func)):
        with contextlib.suppress(TypeError, ValueError, RecursionError):
            return {"shared": maker.key(setup)}
    return _FOR_STAGE


def _keys(inputs: list[Any], key: Callable[[Any], object] | None, maker: KeyMaker) -> list[str]:
    values = list(map(key, inputs)) if key else inputs
    try:
        return [maker.key(value) for value in values]
    except (TypeError, ValueError, RecursionError) as error:
        advice = "pass `key=`, with a function that returns a simple value that identifies an input"
        raise TypeError(f"the inputs cannot be compared between processes ({error}); {advice}") from None


def _explain(error: Exception, function: object) -> None:
    """Adds the name of a variable that the workers cannot get."""
    computation = Computation(KeyMaker(namesakes([])), ())
    computation.add_stage_function(function, has_name=True)
    for name in list(computation.errors)[:1]:
        error.args = (f"{error}; the tasks cannot get `{name}`, so create it in the task",)


def _decode(what: str, data: bytes, definitions: _values.Definitions) -> Any:
    try:
        return _values.loads(data, definitions)
    except Exception as error:
        raise JobError(
            f"{what} cannot be read: {type(error).__name__}: {error}. Install the same packages on all machines; "
            "if its type has changed, call `job.revise` before the stage"
        ) from error


class _ScopeKeyMaker(KeyMaker):
    """The function of a scope runs in the script, so it can refer to the job."""

    def _describe(self, value: Any) -> str:
        return "the job" if isinstance(value, Job) else super()._describe(value)


def _add_code(computation: Computation, writer: StageWriter, modules: LocalModules, is_positional: bool) -> None:
    """Adds the definitions and the modules that the writer has found."""
    computation.add_definitions(writer.used_functions.values(), writer.used_classes.values())
    reached = modules.reached(writer.used_modules | computation.modules)
    computation.add_modules(reached, writer.used_names)
    computation.add_module_variables(reached, are_parameters=not is_positional)


class Results(Generic[R]):
    """The outcomes of a stage as its tasks finish: each index with its result, or with a `TaskFailed`.

    Closing it, or dropping the last reference to it, cancels the remaining tasks.
    """

    def __init__(
        self,
        responses: ResponseStream,
        inputs: list[Any],
        definitions: _values.Definitions,
        on_success: Callable[[], None],
        work_marks: str | None = None,
    ) -> None:
        self._work_marks = work_marks
        self._on_success = on_success
        self._missing = len(inputs)
        self._responses = responses
        self._inputs = inputs
        self._definitions = definitions
        if not inputs:
            on_success()

    def __iter__(self) -> Iterator[tuple[int, R | TaskFailed]]:
        return self

    def __next__(self) -> tuple[int, R | TaskFailed]:
        kind, index, body = next(self._responses)
        if kind == _frames.FAILURE:
            return index, _failures.decode(index, self._inputs[index], body, self._definitions)
        # No worker has seen a reused result.
        mark_work(self._work_marks, index)
        self._missing -= 1
        if self._missing == 0:
            self._on_success()
        return index, _decode(f"the result of task {index}", body, self._definitions)

    def close(self) -> None:
        self._responses.close()

    def __reduce__(self) -> NoReturn:
        raise TypeError("the results of a running stage cannot be pickled; read them first, as with `dict(results)`")

    def __enter__(self) -> "Results[R]":
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()

    def __del__(self) -> None:
        self.close()


class Job:
    """This process's part in a job, with the settings from the environment and from `standin.toml`.

    Use it in a `with` block. Leaving the block finishes the job, and a `TaskFailed` that escapes it fails the job, with
    the exit status 70. After any other exception, only this process leaves. After Ctrl-C or SIGTERM, its tasks first
    save their progress, and the status is 130 or 143.

    With settings or under the launcher, a script has one job, unless it changes `data-dir` and any `savepoints`.
    Without settings, it can have any number. Each runs on this machine, and keeps its finished work in
    `~/.local/state/standin` until the script exits without an uncaught exception or a failed task. The script, its
    arguments and its directory identify that work. The setting `data-dir` alone selects another place, which is never
    deleted.

    In a notebook, a stage continues the kept work of its name and inputs in the same directory. The work of a complete
    stage or of other code must be from the same cell. When the cell that finishes the job succeeds, the job is
    deleted, or kept for a week if it has unused results. A job that is still open ends when another one starts with one
    of its stages, or when the kernel exits. It is then kept if a stage is incomplete, or after a failure of its last
    stage's cell or the kernel's last one, respectively. `STANDIN_RESUME`, `STANDIN_RESUME_FROM` and `STANDIN_REDO`
    apply to the next cell that starts a stage.

    A result belongs to its stage's name, its input, and every value that the function reaches. `ignore` names the
    variables that affect no result of any stage. `initializer` and `initargs` apply to each stage that has none of its
    own. `verbose` prints the library's whole log, instead of each event once.
    """

    def __init__(
        self,
        _session: Session | None = None,
        /,
        *,
        ignore: Collection[str] = (),
        initializer: Callable[..., object] | None = None,
        initargs: Iterable[object] = (),
        verbose: bool = False,
    ) -> None:
        self._setup = _setup(initializer, initargs)
        self._is_writer: bool | None = None
        self._ignored = variable_names(ignore)
        LocalModules()
        kind = InteractiveSession if _process.is_interactive() else Session
        self._session = _session or kind(is_positional=False, is_verbose=verbose)
        self._variables = dict(os.environ)
        self._classes: dict[str, type] = {}
        self._is_in_block = False
        self._stage_setups: Counter[str] = Counter()
        self._steps = OpenSteps()

    def __reduce__(self) -> NoReturn:
        raise TypeError("a task cannot use the job; start all stages from the script")

    def _environment(self, modules: LocalModules, computation: Computation, stage: StagePlace) -> TaskEnvironment:
        names = self._variables.keys() | os.environ.keys()
        changed = {name: os.environ.get(name) for name in names if os.environ.get(name) != self._variables.get(name)}
        is_declared, has_managers = not self._session.is_positional, "multiprocessing.managers" in sys.modules
        return TaskEnvironment(
            path=[os.path.abspath(entry) for entry in sys.path],
            argv=list(sys.argv),
            directory=os.getcwd(),
            recursion_limit=sys.getrecursionlimit(),
            variables=changed,
            modules=modules.sources,
            is_declared=is_declared,
            module_values=computation.module_values,
            stage=stage.name,
            # The tasks of earlier releases have had to call `basicConfig`, which does nothing if there is a handler.
            loggers=_logging.describe(modules.sources) if is_declared else [],
            manager_key=bytes(sys.modules["multiprocessing"].current_process().authkey) if has_managers else None,
            work_marks=stage.marks,
        )

    def _describe(self, computation: Computation, function: object, inputs: int) -> dict[str, object]:
        """Adds the parameters that are no variables."""
        computation.add_parameter("<working directory>", _process.moved_directory())
        computation.add_constants()
        call = computation.to_call() | {"directory": list(os.getcwdb())}
        call["note"] = _ONCE_NOTE if isinstance(function, WithoutInput) else None
        if self._session.is_positional:
            return call | {"files": [], "possible_files": []}
        for name, error in computation.errors.items():
            raise TypeError(
                f"`{name}` cannot be compared between processes and runs ({error}); create it in the task, or if it "
                f'affects no result, pass ignore=["{name}"]'
            )
        for name in computation.generators if inputs > 1 else ():
            raise TypeError(
                f"`{name}` is a random generator, whose copies would give several tasks the same numbers; create one "
                f'in the task, with a seed from its input. If no task draws from it, pass ignore=["{name}"]'
            )
        for text in computation.warnings():
            warnings.warn(text, RuntimeWarning, stacklevel=4)
        return call

    def _note_setup_for_stage(self, setup: object) -> None:
        name = _name_of(setup)
        self._stage_setups[name] += 1
        if self._stage_setups[name] == 2:
            _process.report(
                f"standin: each stage starts new workers and calls `{name}` again, because it sets the variables of "
                "that stage; to keep the workers, define it in a module, and pass it simple values"
            )

    def _start_stage(
        self, function: Callable[[T], R], inputs: Iterable[T], options: StageOptions, retry_failed: int = 0
    ) -> Results[R]:
        call, session = stage_call(function, options, retry_failed), self._session
        call["name"] = options.get("name") or _name_of(function)
        name = str(call["name"])
        setup = _setup(options.get("initializer"), options.get("initargs", ())) or self._setup
        items, modules = list(inputs), LocalModules()
        if session.is_positional:
            call["bindings"] = bindings_check(name, function if options.get("check_bindings", True) else None)
        with anonymous_file() as file:
            writer = StageWriter(file, keeps_caches=not session.is_positional)
            try:
                definitions = writer.write(function, items, setup)
            except (TypeError, pickle.PicklingError) as error:
                _explain(error, function)
                raise
            # A function would keep the data in its closure alive.
            self._classes |= _values.only_classes(definitions)
            for text in writer.warnings:
                warnings.warn(text, RuntimeWarning, stacklevel=3)
            maker = KeyMaker(namesakes(writer.used_classes.values()))
            call["keys"] = keys = _keys(items, options.get("key"), maker)
            call["handles"] = writer.handles
            computation = Computation(maker, [*self._ignored, *variable_names(options.get("ignore", ()))])
            computation.add_stage_function(function, has_name=options.get("name") not in (None, "", _UNNAMED_ONCE))
            computation.add_setup(setup)
            call["setup"] = _setup_key(setup, maker)
            if setup and call["setup"] == _FOR_STAGE:
                self._note_setup_for_stage(setup)
            _add_code(computation, writer, modules, session.is_positional)
            described = self._describe(computation, function, len(items))
            place = session.place(name, described, keys, self._steps.is_in_scope)
            call["computation"] = described | place.reuse
            writer.finish(self._environment(modules, computation, place))
            responses = self._steps.request(place.peer, {"stage": call}, file)
        if self._steps.is_in_scope:
            # Only the scope must be complete, because this process may skip its stages.
            return Results(responses, items, definitions, lambda: None)
        session.note_start(place, responses)
        return Results(responses, items, definitions, lambda: session.note_success(place), place.marks)

    def results(self, function: Callable[[T], R], inputs: Iterable[T], **options: "Unpack[StageOptions]") -> Results[R]:
        """Like `map`, but yields the outcomes as the tasks finish, and continues after a failure."""
        return self._start_stage(function, inputs, options)

    def map(
        self,
        function: Callable[[T], R],
        inputs: Iterable[T],
        *,
        retry_failed: int = 0,
        **options: "Unpack[StageOptions]",
    ) -> list[R]:
        """Calls `function` with each input, on whichever machines are free, and returns the results in input order.

        Every process must pass the same inputs. Raises `TaskFailed` when the first task has used all its attempts.
        With `retry_failed`, the failed tasks first run again in up to that many further stages. An exception or a
        segmentation fault costs one attempt, and `Permanent` costs all of them.

        The options are:

        - `name`: the name of the stage; by default that of the function.
        - `attempts`: errors or timeouts without new progress after which a task has failed; by default 3.
        - `timeout`: seconds for each attempt; by default no limit.
        - `grace_period`: seconds in which a task that should stop can reach a `save`, before it is killed with its
          subprocesses; by default 1, and more in a shutdown.
        - `save_interval`: the least seconds between two replications of a task's progress, which a lost machine can
          cost. By default, it grows with the size of the progress, up to five minutes. A task that is told to stop
          always saves its latest progress.
        - `concurrency`: tasks at a time on this machine; by default one per core, or as many as the GPUs allow.
        - `cores`, `memory`, `gpus`: what each task reserves, as in `memory="8G"`. It finds its GPUs in
          `CUDA_VISIBLE_DEVICES`.
        - `initializer`, `initargs`: called in each worker before its first task.
        - `key`: returns what identifies an input, if inputs differ between processes in irrelevant parts. So does a
          deep copy of a SciPy distribution, unless it has a `random_state`.
        - `ignore`: the names of the function's variables or attributes that affect no result.

        Tasks run in workers, which are separate interpreters. A worker serves all stages that have the same
        `initializer`, `initargs` and `cores`. It flushes its open files before it returns a result, unless it has
        further threads. Log handlers other than files and standard streams become one for standard error. A worker ends
        with its stage if it has GPUs, or if the script itself defines the initializer, and then has 10 seconds for its
        exit handlers.

        A worker is replaced after two exceptions in a row, a `MemoryError`, an error of CUDA, or a failed task that has
        left a subprocess or a thread. It is also replaced after a leak: its memory has doubled, and has grown by 300
        MB, beyond what the first task of each stage and the largest single step have needed.
        """
        results: dict[int, R] = {}
        with self._start_stage(function, inputs, options, retry_failed) as outcomes:
            for index, outcome in outcomes:
                if isinstance(outcome, TaskFailed):
                    raise outcome
                results[index] = outcome
        return [results[index] for index in range(len(results))]

    def once(self, function: Callable[[], R], **options: "Unpack[StageOptions]") -> R:
        """Calls `function` on one machine, and returns its result in every process. Use it for a seed or a listing."""
        check_function(function)
        is_named = bool(options.get("name"))
        options["name"] = options.get("name") or _name_of(function)
        options.setdefault("concurrency", 1)
        if options["name"] == "<lambda>" and not self._session.is_positional:
            options["name"] = _UNNAMED_ONCE
        # All lambdas have the same name, so after an edit one could get the stored result of another.
        options.setdefault("key", lambda _: None if is_named else lambda_outline(function))
        return self.map(WithoutInput(function), [None], **options)[0]

    @overload
    def fetch(self, handles: Stored[T], /) -> T: ...
    @overload
    def fetch(self, handles: Iterable[Stored[T]], /) -> list[T]: ...
    def fetch(self, handles: object, /) -> object:
        """Returns the value of a handle from `store`, or the values of a list of handles. Call it before `finish`."""
        wanted = to_fetch(handles)
        frames = self._call({"fetch": locations(wanted).decode()})[::-1]
        try:
            values = [_values.load_stored(handle, frames.pop().body) for handle in wanted]
        except Exception as error:
            raise JobError(f"a stored value cannot be read: {type(error).__name__}: {error}") from error
        return values[0] if isinstance(handles, Stored) else values

    def release(self, handles: object, /) -> None:
        """Deletes the values of all handles in a list or in any other value, but not of the handles in those values.

        Call it outside of scopes and loops, after the stages that read the values. A task that reads one later fails,
        also if an edit has repeated it; then redo the stage that has stored the value. It refuses a value that the
        script has fetched outside of a scope, because a replacement would fetch it again.
        """
        found = handles_in(list(handles) if isinstance(handles, Iterator) else handles)
        self._call({"release": locations(found).decode()})

    def scope(
        self, function: Callable[..., R], /, *arguments: object, name: str | None = None, ignore: Collection[str] = ()
    ) -> R:
        """Calls `function(*arguments)` in the script, and then deletes the data of the stages that it has started.

        Only those stored values remain whose handles are in its result, or in a value that remains. All processes get
        the first result that any of them returns, which must be picklable. After an exception, nothing is deleted.

        A replacement skips a finished scope, and a slow process stops in the middle of it, so do not rely on the
        function's side effects. Until it returns, only its thread can use the job.

        A finished scope is reused or computed again as a whole. It belongs to its `name`, its arguments, and every
        value that the function reaches, except for the variables in `ignore`. The function must not change those
        values. It runs again if a file that it has read or a directory that it has listed has changed.

        The values that the functions of its stages reach count too, as do the files that their tasks have read. A
        failure that the scope has handled is only reported, and so is a change of the working directory's list, unless
        a pattern such as `*.csv` has selected from it. These rules also apply to a loop. The stages of an unfinished
        scope keep their tasks after any edit, unless a run has several scopes of its name.
        """
        check_function(function)
        bound = functools.partial(function, *arguments)
        result: R = self._run_scope(bound, name, ignore, lambda _: lambda _round, _state: Break(bound()), ())
        return result

    def iterate(
        self,
        step: Callable[[int, T], T | Break[R]],
        initial: T,
        *,
        name: str | None = None,
        ignore: Collection[str] = (),
    ) -> R:
        """Calls `step(round, state)` for the rounds from 0 on. It returns the next state, or `Break(result)`.

        Each round is like a `scope` whose result is the state, and its data is deleted after the following round. A
        replacement joins at the current round. All processes must pass the same `initial`.
        """
        check_function(step)

        def make_step(definitions: _values.Definitions) -> Step:
            return lambda number, state: step(number, _decode("the state of the loop", state, definitions))

        result: R = self._run_scope(step, name, ignore, make_step, (initial,))
        return result

    def _run_scope(
        self,
        function: Callable[..., object],
        given_name: str | None,
        ignore: Collection[str],
        make_step: Callable[[_values.Definitions], Step],
        state: tuple[object, ...],
    ) -> Any:
        """`state` has the first state of a loop, and is empty for a scope."""
        name, session, is_outermost = given_name or _name_of(function), self._session, not self._steps.is_in_scope
        with open(os.devnull, "wb") as nowhere:
            writer = StageWriter(nowhere)
            definitions = writer.find_definitions((function, state, self._setup))
        classes = namesakes(writer.used_classes.values())

        def compute() -> Computation:
            computation = Computation(_ScopeKeyMaker(classes), [*self._ignored, *variable_names(ignore)])
            computation.add_stage_function(function, has_name=bool(given_name))
            computation.add_setup(self._setup)
            for initial in state:
                computation.add_parameter("initial", initial)
            _add_code(computation, writer, LocalModules(), session.is_positional)
            return computation

        computation = compute()
        step = refusing_changes(make_step(definitions), name, computation, compute)
        described = self._describe(computation, function, inputs=0)
        place = session.place(name, described, None, not is_outermost)
        mark_work(place.marks, 0)
        call: dict[str, object] = {"name": name, "computation": described | place.reuse}
        if session.is_positional:
            call["bindings"] = bindings_check(name, functools.partial(function, *state))
        with self._steps.claim():
            with anonymous_file() as file:
                call["initial"] = write_value(file, state[0], definitions) if state else None
                responses = self._steps.request(place.peer, {"scope": call}, file)
            if is_outermost:
                session.note_start(place, responses)
            with contextlib.closing(responses):
                data = self._steps.serve(place.peer, responses, step, definitions)
        if is_outermost:
            session.note_success(place)
        return _decode(f"the result of {name}", data, definitions)

    def revise(self, revision: int) -> None:
        """Makes all later stages start from scratch. Keep the call, and raise its number after each further change."""
        number = checked_count("revision", revision, 0, 2**64 - 1)
        self._session.revise(number, lambda: self._call({"revise": number}))

    def finish(self, result: R) -> R:
        """Ends the job, and returns its result: that of the first process to call this. It may have up to 2 GiB."""
        if self._steps.is_in_scope:
            raise JobError("a job cannot finish within a scope or loop; return the result, and finish afterwards")
        with pickled_handles() as handles:
            classes = self._classes | _values.classes_in(result)
        if handles and handles_in(result):
            raise TypeError("the job's result cannot contain a handle, whose value ends with the job; use `job.fetch`")
        peer = self._session.peer()
        (answer,) = self._call("finish", _values.dumps(result, classes))
        first: R = _decode("the job's result", answer.body, classes)
        self._is_writer = bool(answer.number)
        peer.close()
        if not self._is_in_block:
            self._session.close(has_succeeded=True)
        return first

    @property
    def is_writer(self) -> bool:
        """Whether this is the one process that should write the results. It is known once the job has finished.

        It is the first that has finished. If its machine is lost before it has written them, resume the job with a
        replacement.
        """
        if self._is_writer is None:
            raise JobError(
                "the writer is chosen when the job finishes, because any machine may die before; write the results "
                "after `job.finish`, or below the `with` block"
            )
        return self._is_writer

    def fail(self, reason: str) -> NoReturn:
        """Fails the job on every machine, and raises `JobError`. Starting the job again retries it."""
        # It belongs to no step, so any thread can call it, and the end of a scope does not cancel it.
        self._session.call({"fail": str(reason).encode(errors="backslashreplace").decode()})
        raise JobError(f"the job failed: {reason}")

    def _call(self, call: object, data: bytes = b"") -> list[_frames.Frame]:
        with anonymous_file() as file:
            _frames.write(file, _frames.RESULT, data)
            with contextlib.closing(self._steps.request(self._session.peer(), call, file)) as responses:
                return list(responses)

    def __enter__(self) -> "Job":
        self._is_in_block = True
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _frames: types.TracebackType | None) -> None:
        has_succeeded = False
        try:
            if error is None and self._session.is_open():
                self.finish(None)
            elif error is None and self._is_writer is None:
                # A notebook has started no stage.
                self._is_writer = True
            has_succeeded = error is None or (isinstance(error, SystemExit) and not error.code)
        finally:
            self._session.close(has_succeeded)


def start() -> Job:
    """Like `Job()`, for the scripts of earlier releases: a stored result belongs to its position in the script.

    It warns if a value that a stage's function reaches differs between processes or runs. A job without settings keeps
    nothing. An interpreter can start each job only once.

    A stage refuses other inputs, and other simple values that a lambda or a `functools.partial` binds, even in `once`:

    - Numbers, strings, bytes, paths, enums, dates, times in whole seconds, durations in whole milliseconds, and the
      names of functions and classes.
    - The same in dataclasses and containers of up to 64 members, three to six levels deep depending on their sizes.
    - The attributes of a namespace that the lambda reads, and a whole `SimpleNamespace`, but no whole
      `argparse.Namespace`. If the script sets an attribute of `args`, bind that attribute itself.
    - The shape of a NumPy array, and up to 100,000 of its elements if they are integers, booleans, fixed-width strings,
      or `float64` with at most 6 significant digits and 8 decimals. So avoid `numpy.empty`, and add up results in input
      order, because an error above about 3e-12 in a zero is a difference.

    Nothing else is compared, not even the object of a method or the variables of a `def`, except that the joblib
    backend compares closures and the defaults of nested functions. If only other values tell the stages of a loop
    apart, give each a `name`. Declare a field that differs between processes with `compare=False` before the first run;
    for a job that has started, pass `check_bindings=False`.
    """
    return Job(Session(is_positional=True))
