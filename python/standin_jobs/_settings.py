"""Tells whether two calls of `start` would open the same job. Only the peer validates and applies the settings."""

import os
import re
from pathlib import Path


def _settings_file() -> str:
    try:
        path = Path(_variable("settings") or "standin.toml")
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


def job_location() -> str | None:
    """The setting that selects the job's data. `None` for a temporary job of one process, which always starts empty."""
    file = _settings_file()
    if path := _setting("data-dir", file) or _setting("token-file", file):
        return os.path.realpath(path)
    # The other processes of a development cluster keep its data.
    peers = _setting("peers", file)
    return _variable("token") or (None if peers in ("", "1") else peers)
