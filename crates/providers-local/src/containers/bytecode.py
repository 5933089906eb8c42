"""Compiles the Python files below a directory that have no valid bytecode. It imports none of them, and writes no file.

Input: a JSON list of the directory, the number of files to skip, and the size and the seconds after which to stop.
Output: a line with the number of files to skip next time, or 0 at the end, and then a zip archive if anything was compiled.
"""

from __future__ import annotations

import contextlib
import io
import itertools
import json
import marshal
import os
import struct
import sys
import time
import zipfile
from collections.abc import Iterator
from importlib.util import MAGIC_NUMBER, cache_from_source

# Larger files could take more memory than the sandbox has.
SOURCE_BYTES_MAX = 1 << 20


def sources(root: str) -> Iterator[str]:
    for directory, below, names in os.walk(root):
        below.sort()
        cache = os.path.join(directory, "__pycache__")
        if not os.path.islink(cache) and not os.path.isfile(cache):
            paths = (os.path.join(directory, name) for name in sorted(names) if name.endswith(".py"))
            yield from (path for path in paths if not os.path.islink(path))


def missing_bytecode(path: str) -> bytes | None:
    """The header is that of PEP 552: flags, whose lowest bit stands for a hash, then the source's time and size."""
    stat = os.stat(path)
    header = MAGIC_NUMBER + struct.pack("<III", 0, int(stat.st_mtime) & 0xFFFFFFFF, stat.st_size)
    with contextlib.suppress(OSError), open(cache_from_source(path), "rb") as file:
        present = file.read(len(header))
        if present == header or (present[:4] == MAGIC_NUMBER and present[4] & 1):
            return None
    if stat.st_size > SOURCE_BYTES_MAX:
        return None
    with open(path, "rb") as file:
        return header + marshal.dumps(compile(file.read(), path, "exec", dont_inherit=True))


def main() -> None:
    root, skipped, bytes_max, seconds = json.load(sys.stdin)
    deadline, buffer, rest = time.monotonic() + seconds, io.BytesIO(), 0
    with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED, compresslevel=1) as archive:
        for count, path in itertools.islice(enumerate(sources(root), 1), skipped, None):
            # Packages have templates and files for other versions of Python. An import of one reports its error.
            with contextlib.suppress(Exception):
                if bytecode := missing_bytecode(path):
                    archive.writestr(os.path.relpath(cache_from_source(path), root), bytecode)
            if buffer.tell() >= bytes_max or time.monotonic() >= deadline:
                rest = count
                break
    sys.stdout.buffer.write(b"%d\n" % rest + (buffer.getvalue() if archive.namelist() else b""))


main()
