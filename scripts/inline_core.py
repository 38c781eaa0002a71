"""Adds the core's items to rustdoc's description of the engine, as if they were in private modules of the engine.

The tools that scripts/api runs do not follow a re-export into another crate. The argument is the directory with the
JSON files of both crates.
"""

import json
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

#: All other numbers in an item are ids.
NOT_IDS = ("crate_id", "span", "attrs")


def map_ids(value: Any, new_id: Callable[[int], int]) -> Any:
    if type(value) is int:
        return new_id(value)
    if isinstance(value, list):
        return [map_ids(each, new_id) for each in value]
    if isinstance(value, dict):
        return {key: each if key in NOT_IDS else map_ids(each, new_id) for key, each in value.items()}
    return value


def find_ids(value: Any) -> list[int]:
    found: list[int] = []

    def note(number: int) -> int:
        found.append(number)
        return number

    map_ids(value, note)
    return found


def items_of_kind(crate: Any, kind: str) -> Iterator[tuple[int, Any]]:
    for item in crate["index"].values():
        if item["crate_id"] == 0 and kind in item["inner"]:
            yield item["id"], item["inner"][kind]


def inline(core: Any, engine: Any) -> None:
    # The core's ids follow those of the engine, which has its own ids for the core's items.
    offset = 1 + max(map(int, [*engine["index"], *engine["paths"]]))
    own = {int(key) + offset: path for key, path in core["paths"].items() if path["crate_id"] == 0}
    by_name = {(path["kind"], *path["path"]): number for number, path in own.items()}
    in_core = {int(key): by_name.get((path["kind"], *path["path"])) for key, path in engine["paths"].items()}
    engine["index"] = map_ids(engine["index"], lambda number: in_core.get(number) or number)
    exported = {use["id"] for _, use in items_of_kind(engine, "use")}

    for path in own.values():
        path["path"][0] = "standin_engine"
    for table in ("index", "paths"):
        for key, item in core[table].items():
            engine[table][str(int(key) + offset)] = map_ids(item, lambda number: number + offset)

    # rustdoc omits an implementation that involves a private item, and lists the others with each type that they name.
    omitted = set()
    for number, block in list(items_of_kind(engine, "impl")):
        named = own.keys() & find_ids([block["for"], block["trait"]])
        if named - exported:
            omitted.add(number)
        elif number < offset:
            for owner in named:
                (description,) = engine["index"][str(owner)]["inner"].values()
                description["impls"].append(number)
    for number in omitted:
        del engine["index"][str(number)]
    for kind, key in [("struct", "impls"), ("enum", "impls"), ("trait", "implementations")]:
        for _, description in items_of_kind(engine, kind):
            description[key] = [number for number in description[key] if number not in omitted]


def main() -> None:
    core_file, engine_file = (Path(sys.argv[1], f"standin_{name}.json") for name in ("core", "engine"))
    engine = json.loads(engine_file.read_text())
    inline(json.loads(core_file.read_text()), engine)
    engine_file.write_text(json.dumps(engine))


if __name__ == "__main__":
    main()
