"""Tells whether two calls of `start` would open the same job. Only the peer validates and applies the settings."""

import os
import re
from pathlib import Path


def _read(path: Path) -> str:
    try:
        # Reading a pipe would leave nothing for the peer.
        data = path.read_bytes() if path.is_file() else b""
    except OSError:
        return ""
    return data.decode("utf-16" if b"\0" in data else "utf-8-sig", errors="replace")


def _variable(key: str) -> str:
    return os.environ.get("STANDIN_" + key.upper().replace("-", "_"), "").strip().strip("\"'")


def _setting(key: str, file: str) -> str:
    # Python 3.10 has no TOML parser.
    line = re.search(rf"""^\s*["']?{key}["']?\s*=\s*["']*([^"'#\n]*)""", file, re.MULTILINE)
    return _variable(key) or (line[1].strip() if line else "")


def job_locations() -> set[str]:
    """The settings that select the job's data. A temporary job of one process has none, and always starts empty."""
    file = _read(Path(_variable("settings") or "standin.toml"))
    directory, token_file, peers = (_setting(key, file) for key in ("data-dir", "token-file", "peers"))
    token = _variable("token") or _read(Path(token_file)).strip() or token_file
    # The other processes of a development cluster keep its data.
    data = os.path.realpath(directory) if directory else token or ("" if peers == "1" else peers)
    return {data, _setting("savepoints", file)} - {"", "off"}
