"""The messages of the peer process. `frames.rs` describes their kinds."""

import struct
from typing import BinaryIO, NamedTuple

HEADER = struct.Struct("<cQQ")
MAX_BODY_BYTES = (2 << 30) - 1024
#: Joins the lines of a traceback, because the library keeps an error on one line.
LINE_SEPARATOR = " \N{PILCROW SIGN} "

RESULT = b"R"
FAILURE = b"F"
ERROR = b"E"
DONE = b"D"
STAGE = b"S"
RELEASE = b"U"
TASK = b"T"
PROGRESS = b"P"
FILES = b"N"
OPENED = b"O"
FRACTION = b"%"
PERMANENT = b"X"
SHORTAGE = b"M"
RETIRING = b"Y"
CANCELLED = b"C"
STORE = b"W"
FETCH = b"G"
STEP = b"L"


class Frame(NamedTuple):
    kind: bytes
    number: int
    body: bytes


def read_exactly(source: BinaryIO, length: int) -> bytes:
    data = source.read(length)
    if len(data) < length:
        raise EOFError
    return data


def read(source: BinaryIO) -> Frame:
    kind, number, length = HEADER.unpack(read_exactly(source, HEADER.size))
    return Frame(kind, number, read_exactly(source, length))


def write(target: BinaryIO, kind: bytes, body: bytes = b"", number: int = 0) -> None:
    target.write(HEADER.pack(kind, number, len(body)))
    target.write(body)
    target.flush()
