"""Samples of what Python jobs store: keys, which decide whether stored work is reused, and pickled values.

Without an argument, this script prints them as JSON. With the path of such a file, it prints each difference from it.
Samples may be added, but the existing ones never change. They are in a script, because the package treats the classes
and functions of `__main__` differently from those of a module.
"""

import argparse
import collections
import dataclasses
import datetime
import decimal
import enum
import fractions
import functools
import json
import math
import pathlib
import random
import re
import sys
import types
from collections.abc import Callable, Iterator
from typing import Any

import numpy as np

from standin_jobs import _process, _values, joblib
from standin_jobs._bindings import WithoutInput, bindings_check
from standin_jobs._job import _name_of
from standin_jobs._keys import KeyMaker, lambda_outline

#: Samples with this prefix contain bytecode, or a type that Python versions pickle differently. Only the version that
#: has recorded them checks them.
PER_VERSION = "per version: "
PYTHON = f"3.{sys.version_info.minor}"
FACTOR = 3
Pair = collections.namedtuple("Pair", "left right")


class Color(enum.Enum):
    RED = 1


class Access(enum.Flag):
    READ = 1
    WRITE = 2


@dataclasses.dataclass
class Point:
    x: int
    secret: str = dataclasses.field(default="token", repr=False)


def scale(n: int, factor: int = 2) -> int:
    return n * factor


def adder(amount: int) -> Callable[[int], int]:
    def add(n: int) -> int:
        return n + amount

    return add


def local_class(limit: int) -> type:
    class Local:
        LIMIT = limit

    return Local


#: Each of these is an input, a bound value, a result and progress.
DATA: dict[str, Any] = {
    "plain": (None, True, -7, 2.5, 1j, "é\U0001f600", b"\xff"),
    "large integer": 1 << 300,
    "long text": "x" * 200,
    "long bytes": [bytes(200), bytearray(b"ab")],
    "long list": list(range(100)),
    "containers": {"b": [1, (2,)], "a": {3, 1}, 4: frozenset("xy")},
    "collections": [collections.OrderedDict(a=1), collections.deque([1]), collections.Counter("aab"), range(1, 9, 2)],
    "times": [datetime.date(2020, 1, 2), datetime.datetime(2020, 1, 2, 3, 4, 5), datetime.timedelta(milliseconds=5)],
    "decimal": decimal.Decimal("1.50"),
    PER_VERSION + "fraction": fractions.Fraction(1, 3),
    PER_VERSION + "path": pathlib.PurePosixPath("data/a.csv"),
    "pattern": re.compile("a+"),
    "namespace": types.SimpleNamespace(rate=0.1),
    "dataclass": Point(1),
    "named tuple": Pair(1, 2),
    "enum": Color.RED,
    "flags": Access.READ | Access.WRITE,
    "definitions": [Point, scale, math.sqrt, json.dumps, int],
    "integer array": np.arange(6, dtype="i4").reshape(2, 3).T,
    "float array": np.array([0.1, 1000.0, np.inf]),
    "other arrays": [np.zeros(2, "i1,f8"), np.array(["a", 1], object), np.array(["2020"], "M8[D]"), np.zeros(0)],
    "NumPy scalars": [np.float64(0.5), np.int32(3)],
}


def keys() -> Iterator[tuple[str, object]]:
    cycle: list[object] = [1]
    cycle.append(cycle)
    inputs = DATA | {
        "cycle": cycle,
        "closure": adder(3),
        "cached function": functools.cache(adder(3)),
        "partial": functools.partial(scale, factor=3),
        "module": math,
        "global generator": random.random,
        "local class": local_class(1),
        PER_VERSION + "lambda": lambda n: n + 1,
    }
    for name, value in inputs.items():
        yield f"{name} as an input", KeyMaker().key(value)

    options, rate = argparse.Namespace(rate=0.1, rank=7), 0.5
    functions = {name: functools.partial(scale, value) for name, value in DATA.items()} | {
        "nothing": scale,
        "variables of a lambda": lambda n, power=2, *, shift=1: scale(n) * FACTOR * rate**power + shift,
        "attribute of a namespace": lambda n: n * options.rate,
        "variable of once": WithoutInput(lambda: rate),
        "keyword": functools.partial(scale, factor=3),
    }
    for name, function in functions.items():
        yield f"{name} as a binding", bindings_check("stage", function)["digest"]

    yield "names of binding stages", [bindings_check(stage, None)["name"] for stage in ("fit", "long" * 10)]
    yield "names of stages", [_name_of(it) for it in (scale, lambda: 0, functools.partial(scale), Point(1))]
    yield "input of once", KeyMaker().key(lambda_outline(lambda: math.floor(rate) or "none"))
    yield "call of joblib", KeyMaker().key(joblib._key(*joblib._flatten([(scale, (1,), {"factor": 3})])))
    yield "names of namesakes", sorted(_values.name_classes([local_class(1), local_class(2)]))
    yield PER_VERSION + "names of functions", sorted(_values.name_functions([scale, lambda n: n + 1]))
    sys.argv[1:] = ["--seed", "é"]
    yield "arguments of the script", _process.identity()[1]


def values() -> dict[str, Any]:
    """A pickle has a copy of each function of the script, but a reader uses it only if it has no such function."""
    return DATA | {PER_VERSION + "closure": adder(3), PER_VERSION + "local class": local_class(1)}


def record() -> dict[str, Any]:
    pickles = {
        name: [_values.dumps(value, {}, is_progress).hex() for is_progress in (False, True)]
        for name, value in values().items()
    }
    unique = {name: sorted(set(forms)) for name, forms in pickles.items()}
    return {"python": PYTHON, "keys": dict(keys()), "values": unique}


def observe(value: Any) -> object:
    """A copy of a definition is unequal to it, so its behavior is compared."""
    if isinstance(value, types.FunctionType):
        return value(1)
    return value.LIMIT if isinstance(value, type) else KeyMaker().key(value)


def differences(recorded: dict[str, Any]) -> Iterator[str]:
    def applies(name: str) -> bool:
        return recorded["python"] == PYTHON or not name.startswith(PER_VERSION)

    current, originals = dict(keys()), values()
    for name in filter(applies, recorded["keys"]):
        if current[name] != recorded["keys"][name]:
            yield f"{name}: the key was {recorded['keys'][name]}, and is {current[name]}"
    for name in filter(applies, recorded["values"]):
        for data in recorded["values"][name]:
            if observe(value := _values.loads(bytes.fromhex(data), {})) != observe(originals[name]):
                yield f"{name}: the value is read as {value!r}"


if __name__ == "__main__":
    if sys.argv[1:]:
        print("\n".join(differences(json.loads(pathlib.Path(sys.argv[1]).read_text()))) or "no differences")
    else:
        print(json.dumps(record(), indent=1))
