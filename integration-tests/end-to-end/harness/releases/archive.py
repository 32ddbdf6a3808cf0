"""The fixtures: one archive for each release, with one directory for each scenario.

A file is stored without the zeros at its end, and gets them back when it is unpacked. So it has the
bytes that the release wrote.
"""

import io
import lzma
import tarfile
from pathlib import Path

FIXTURES = Path(__file__).with_name("fixtures")
# Preallocated segments, logs and process ids.
LEFT_OUT = ("spare-*", "*.log", "lock", "*.lock")
SIZE_HEADER = "BELLWETHER.size"
# The dictionary spans the data directories of three brokers, which are much alike.
COMPRESSION = [{"id": lzma.FILTER_LZMA2, "preset": 6, "dict_size": 64 << 20, "nice_len": 273}]


def path_of(release: str) -> Path:
    return FIXTURES / f"{release}.tar.xz"


def pack(directory: Path, release: str) -> None:
    with (
        lzma.open(path_of(release), "wb", filters=COMPRESSION) as compressed,
        tarfile.open(fileobj=compressed, mode="w") as archive,
    ):
        for path in sorted(directory.rglob("*")):
            if path.is_dir() or any(path.match(pattern) for pattern in LEFT_OUT):
                continue
            contents = path.read_bytes()
            stored = contents.rstrip(b"\0")
            entry = tarfile.TarInfo(str(path.relative_to(directory)))
            entry.size, entry.pax_headers = len(stored), {SIZE_HEADER: str(len(contents))}
            archive.addfile(entry, io.BytesIO(stored))


def unpack(release: str, directory: Path) -> None:
    with tarfile.open(path_of(release), "r:xz") as archive:
        for entry in archive:
            path = directory / entry.name
            path.parent.mkdir(0o700, parents=True, exist_ok=True)
            path.touch(0o600)
            stored = archive.extractfile(entry)
            assert stored, f"{entry.name} is not a file"
            with path.open("wb") as file:
                file.write(stored.read())
                file.truncate(int(entry.pax_headers[SIZE_HEADER]))
