"""Runs the `standin` command that this package contains."""

import os
import signal
import sys

from ._peer import command_path


def main() -> None:
    # The command and its children would inherit that Python ignores these.
    for ignored in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(ignored, signal.SIG_DFL)
    os.execv(command_path(), ["standin", *sys.argv[1:]])


if __name__ == "__main__":
    main()
