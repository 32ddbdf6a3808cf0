"""A container of deploy/Dockerfile's last stage, made with chroot.

An overlay of this machine's /usr stands in for the base image and its packages. The files, the
environment, the user and the commands all come from the Dockerfile.
"""

import json
import os
import shutil
import subprocess
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
TIMEOUT_SECONDS = 60
# An address of the private network namespace that is not loopback.
REMOTE = "192.0.2.1"
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


def call(*command: str | Path) -> None:
    subprocess.run(command, check=True)


def set_up_network() -> None:
    if os.getpid() != 1:
        raise RuntimeError("these tests need namespaces of their own; start them with run.sh")
    os.umask(0o022)
    call("ip", "link", "set", "lo", "up")
    call("ip", "address", "add", f"{REMOTE}/32", "dev", "lo")


def instructions(name: str) -> list[str]:
    stage = (REPOSITORY / "deploy/Dockerfile").read_text().rpartition("\nFROM ")[2]
    lines = stage.replace("\\\n", " ").splitlines()
    return [line.partition(" ")[2] for line in lines if line.startswith(f"{name} ")]


def command_of(name: str) -> list[str]:
    (line,) = instructions(name)
    return list(json.loads(line[line.index("[") :]))


class Container:
    def __init__(self, directory: Path, variables: Mapping[str, str]) -> None:
        self.root = directory / "root"
        self.log_file = directory / "log"
        (self.user,) = instructions("USER")
        image = dict(word.split("=") for line in instructions("ENV") for word in line.split())
        # The volumes are in memory, so the journal must not prepare segments.
        self.variables = {"PATH": PATH, "BELLWETHER_PREPARE_BYTES": "0", **image, **variables}
        self.process: subprocess.Popen[bytes] | None = None
        self._make_base(directory)
        self._build()

    def path(self, inside: str) -> Path:
        return self.root / inside.lstrip("/")

    def write(self, inside: str, text: str) -> None:
        self.path(inside).parent.mkdir(parents=True, exist_ok=True)
        self.path(inside).write_text(text)

    def mount(self, volume: Path, inside: str) -> None:
        """As in Docker, a new volume starts as a copy of the image's directory."""
        if not volume.exists():
            call("cp", "--archive", self.path(inside), volume)
        call("mount", "--bind", volume, self.path(inside))

    def execute(self, *command: str) -> subprocess.CompletedProcess[str]:
        """Like `docker exec`."""
        return subprocess.run(
            self._inside(command),
            env=self.variables,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )

    def run(self, *command: str) -> subprocess.CompletedProcess[str]:
        """Like `docker run`, for a command that ends by itself."""
        return self.execute(*self._entry(command))

    def start(self, *command: str, until: str = "Server startup complete") -> None:
        """Like `docker run --detach`, but waits for a log line."""
        with self.log_file.open("w") as log:
            self.process = subprocess.Popen(
                self._inside(self._entry(command)), env=self.variables, stdout=log, stderr=log
            )
        self.wait_for(until)

    def wait_for(self, text: str) -> None:
        assert self.process
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while text not in self.log():
            if self.process.poll() is not None or time.monotonic() > deadline:
                raise AssertionError(f"{text!r} was not logged:\n{self.log()}")
            time.sleep(0.02)

    def log(self) -> str:
        return self.log_file.read_text()

    def stop(self) -> int:
        assert self.process
        self.process.terminate()
        return self.process.wait(TIMEOUT_SECONDS)

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()

    def _entry(self, command: Sequence[str]) -> list[str]:
        return [*command_of("ENTRYPOINT"), *(command or command_of("CMD"))]

    def _inside(self, command: Sequence[str]) -> list[str]:
        return ["chroot", f"--userspec={self.user}", "--groups=", str(self.root), *command]

    def _make_base(self, directory: Path) -> None:
        for name in ["upper", "work", "root/usr", "root/proc", "root/dev", "root/var/lib"]:
            (directory / name).mkdir(parents=True)
        for name in ["bin", "sbin", "lib", "lib64"]:
            self.path(name).symlink_to(f"usr/{name}")
        layers = f"lowerdir=/usr,upperdir={directory}/upper,workdir={directory}/work"
        call("mount", "-t", "overlay", "-o", layers, "overlay", self.path("usr"))
        call("mount", "-t", "proc", "proc", self.path("proc"))
        for device in ["/dev/null", "/dev/urandom"]:
            self._bind_file(device, device)
        self.write("/etc/hosts", "127.0.0.1 localhost\n")

    def _build(self) -> None:
        for line in instructions("COPY"):
            *from_stage, source, target = line.split()
            if from_stage:
                self._bind_file(os.environ["BELLWETHER_BIN"], target)
            else:
                self.path(target).unlink(missing_ok=True)
                shutil.copy(REPOSITORY / source, self.path(target))
        for line in instructions("RUN"):
            if "apt-get" not in line:
                call("chroot", self.root, "/bin/sh", "-c", line)

    def _bind_file(self, source: str, inside: str) -> None:
        self.path(inside).unlink(missing_ok=True)
        self.path(inside).touch()
        call("mount", "--bind", source, self.path(inside))
