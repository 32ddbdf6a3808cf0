"""Starts `bellwether serve` on free ports, for tests that need settings which `dev` lacks."""

import os
import subprocess
import tempfile
from collections.abc import Iterable, Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Self

from harness import TIMEOUT_SECONDS, Cluster, binary, eventually, keep_logs, run_cli, stop


class Server:
    """A broker that is ready. It is standalone unless it has a `broker_id`.

    It opens the client and HTTP ports, the AMQP port (standalone) or the peer port (in a cluster),
    and one port for each name in `listeners`: "mqtt" stands for `--mqtt-listen`. `admin` is the
    default user's name and password, and `config` is the text of a config file. `tls` creates
    a CA and the broker's certificate in `path`, which is also the broker's working directory.
    `data` is a data directory to use in place of a new one in `path`.
    """

    def __init__(
        self,
        *flags: str,
        broker_id: int | None = None,
        listeners: Iterable[str] = (),
        admin: tuple[str, str] | None = None,
        tls: bool = False,
        config: str = "",
        env: Mapping[str, str] | None = None,
        data: Path = Path("data"),
    ) -> None:
        self._cleanup = ExitStack()
        self.path = Path(self._cleanup.enter_context(tempfile.TemporaryDirectory()))
        self.log = self.path / "log"
        self._cleanup.callback(keep_logs, self.path, [self.log])
        self.ca = self.path / "ca.crt"
        self.client_flags: list[str] = []
        self._env = {**os.environ, **(env or {})}
        self._flags = [f"--data={data}", "--prepare-bytes=0", "--exit-with-stdin", *flags]
        self._flags += ["--standalone" if broker_id is None else f"--id={broker_id}"]
        names = ("http", "amqp" if broker_id is None else "peer", *listeners)
        self._flags += ["--listen=127.0.0.1:0", *(f"--{name}-listen=127.0.0.1:0" for name in names)]
        if admin:
            password = self.path / "password"
            password.touch(0o600)
            password.write_text(admin[1])
            self._flags += [f"--default-user={admin[0]}", f"--default-password-file={password}"]
            self.client_flags += [f"--user={admin[0]}", f"--password-file={password}"]
        if tls:
            run_cli("certs", f"--dir={self.path}", "ca")
            run_cli("certs", f"--dir={self.path}", "broker", "1")
            self._flags += ["--tls-cert=broker-1.crt", "--tls-key=broker-1.key"]
            self.client_flags += [f"--tls-ca={self.ca}"]
        if config:
            (self.path / "config.toml").write_text(config)
            self._flags += ["--config=config.toml"]
        try:
            self._start()
        except BaseException:
            self._cleanup.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._cleanup.close()

    @property
    def pid(self) -> int:
        return self._process.pid

    def port(self, name: str) -> int:
        return int(self.addresses[name].rpartition(":")[2])

    def cli(self, *arguments: str, stdin: str = "") -> str:
        """Runs a client command as `admin`, and returns its output."""
        connect = f"--connect={self.addresses['clients']}"
        return run_cli(*arguments, connect, *self.client_flags, stdin=stdin)

    def stop(self) -> None:
        """Sends SIGTERM. Standard input stays open, so only the signal can end the broker."""
        self._process.terminate()
        self._process.wait(TIMEOUT_SECONDS)

    def kill(self) -> None:
        self._process.kill()
        self._process.wait(TIMEOUT_SECONDS)

    def restart(self) -> None:
        """Stops the broker if it runs, and starts it with the same data on new ports."""
        self.stop()
        self._start()

    def _start(self) -> None:
        output = self.path / "output"
        command = [binary(), "serve", *self._flags]
        with output.open("w") as stdout, self.log.open("a") as log:
            files: dict[str, Any] = {"stdout": stdout, "stderr": log}
            self._process = subprocess.Popen(
                command, cwd=self.path, env=self._env, text=True, stdin=subprocess.PIPE, **files
            )
        self._cleanup.callback(stop, self._process)

        def is_ready() -> bool:
            if self._process.poll() is not None:
                raise AssertionError(f"serve has exited: {self.log.read_text()}")
            return "\n" in output.read_text()

        eventually("the broker is ready", is_ready)
        ready = output.read_text().splitlines()[0].split(" is ready: ")[1]
        # The keys are the names in the ready line, such as "clients", "amqp" and "https".
        self.addresses = dict(part.split(" ") for part in ready.split(", "))


def coordinator_flag(cluster: Cluster) -> str:
    """The flag with which a `Server` joins a running `bellwether dev`."""
    arguments = Path(f"/proc/{cluster.broker(1).pid}/cmdline").read_text().split("\0")
    return f"--embedded-coordinator={arguments[arguments.index('--embedded-coordinator') + 1]}"
