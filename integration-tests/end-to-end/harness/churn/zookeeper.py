"""A ZooKeeper server, and enough of its protocol to list the nodes."""

import socket
import struct
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from io import BufferedRWPair, BytesIO
from pathlib import Path

from harness import TIMEOUT_SECONDS, eventually, stop

JAVA = ["java", "-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]
JAVA += ["-cp", "/usr/share/java/zookeeper.jar:/usr/share/java/slf4j-simple.jar"]
JAVA += ["-Dzookeeper.forceSync=no", "-Dzookeeper.preAllocSize=1024"]
SESSION_TIMEOUT_MS = 30_000
GET_CHILDREN = 8
NO_NODE = -101


class ZooKeeper:
    def __init__(self, directory: Path, cleanup: ExitStack) -> None:
        # A bound socket that does not listen keeps other tests from getting the port.
        reservation = cleanup.enter_context(socket.socket())
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind(("127.0.0.1", 0))
        self.port: int = reservation.getsockname()[1]
        config = directory / "zoo.cfg"
        config.write_text(
            f"tickTime=2000\ndataDir={directory}/zookeeper\nclientPort={self.port}\n"
            "clientPortAddress=127.0.0.1\nadmin.enableServer=false\n"
        )
        command = [*JAVA, "org.apache.zookeeper.server.ZooKeeperServerMain", str(config)]
        with (directory / "zookeeper.log").open("w") as log:
            cleanup.callback(stop, subprocess.Popen(command, stdout=log, stderr=log, text=True))
        eventually("ZooKeeper serves", self._serves)

    def nodes(self, root: str) -> set[str]:
        """The paths of all nodes below `root`."""
        address = ("127.0.0.1", self.port)
        with socket.create_connection(address, TIMEOUT_SECONDS) as sock, sock.makefile("rwb") as io:
            call(io, struct.pack(">iqiq", 0, 0, SESSION_TIMEOUT_MS, 0) + sized(bytes(16)))
            return set(descendants(io, root))

    def _serves(self) -> bool:
        try:
            with socket.create_connection(("127.0.0.1", self.port), 1) as sock:
                sock.sendall(b"srvr")
                return sock.recv(1024).startswith(b"Zookeeper version")
        except OSError:
            return False


def descendants(io: BufferedRWPair, path: str) -> Iterator[str]:
    reply = call(io, struct.pack(">ii", 1, GET_CHILDREN) + sized(path.encode()) + b"\0")
    _request, _zxid, error = struct.unpack(">iqi", reply.read(16))
    if error == NO_NODE:
        return
    assert error == 0, f"listing {path} failed with code {error}"
    for _ in range(int.from_bytes(reply.read(4))):
        child = f"{path}/{read_sized(reply).decode()}"
        yield child
        yield from descendants(io, child)


def call(io: BufferedRWPair, request: bytes) -> BytesIO:
    io.write(sized(request))
    io.flush()
    return BytesIO(read_sized(io))


def sized(data: bytes) -> bytes:
    return len(data).to_bytes(4) + data


def read_sized(io: BufferedRWPair | BytesIO) -> bytes:
    return io.read(int.from_bytes(io.read(4)))
