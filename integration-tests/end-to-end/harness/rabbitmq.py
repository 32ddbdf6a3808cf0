"""Starts a real RabbitMQ on free loopback ports. RABBITMQ_PREFIX names its conda environment, which
`bench/install.sh FOLDER rabbitmq` puts into FOLDER/rabbitmq."""

import os
import signal
import socket
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path

from harness import TIMEOUT_SECONDS, eventually

PREFIX = os.environ.get("RABBITMQ_PREFIX")


def free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [one.getsockname()[1] for one in sockets]


class RabbitMq:
    def __init__(self, *plugins: str, config: str = "") -> None:
        """`plugins` are named without `rabbitmq_`, and `config` is added to rabbitmq.conf."""
        self._directory = tempfile.TemporaryDirectory()
        home = Path(self._directory.name)
        self.amqp_port, self.stream_port, epmd_port, distribution_port, *others = free_ports(6)
        self.mqtt_port, self.stomp_port = others
        names = ",".join(f"rabbitmq_{name}" for name in ("stream", "mqtt", "stomp", *plugins))
        (home / "plugins").write_text(f"[{names}].")
        (home / "rabbitmq.conf").write_text(
            f"listeners.tcp.1 = 127.0.0.1:{self.amqp_port}\n"
            f"mqtt.listeners.tcp.1 = 127.0.0.1:{self.mqtt_port}\n"
            f"stomp.listeners.tcp.1 = 127.0.0.1:{self.stomp_port}\n"
            f"stream.listeners.tcp.1 = 127.0.0.1:{self.stream_port}\n"
            f"stream.advertised_host = 127.0.0.1\n{config}"
        )
        # The variables that the server and its tools need.
        self.environment = {
            "PATH": f"{PREFIX}/lib/rabbitmq/sbin:{PREFIX}/bin:{os.environ['PATH']}",
            "HOME": str(home),
            "LC_ALL": "C.UTF-8",
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            "ERL_EPMD_PORT": str(epmd_port),
            "RABBITMQ_NODENAME": f"source{epmd_port}@localhost",
            "RABBITMQ_DIST_PORT": str(distribution_port),
            "RABBITMQ_MNESIA_BASE": str(home / "data"),
            "RABBITMQ_LOG_BASE": str(home / "logs"),
            "RABBITMQ_CONFIG_FILE": str(home / "rabbitmq"),
            "RABBITMQ_CONF_ENV_FILE": str(home / "none"),
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(home / "plugins"),
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "-kernel inet_dist_use_interface {127,0,0,1}",
        }
        output = home / "output"
        with output.open("w") as file:
            self._processes = [
                subprocess.Popen(
                    command, env=self.environment, stdout=file, stderr=file, start_new_session=True
                )
                for command in (["epmd", "-port", str(epmd_port)], ["rabbitmq-server"])
            ]
        try:
            eventually("RabbitMQ has started", lambda: "completed with" in output.read_text())
        except BaseException:
            self.close()
            raise

    def run(self, *command: str) -> None:
        """Runs one of RabbitMQ's tools."""
        subprocess.run(
            command, env=self.environment, capture_output=True, check=True, timeout=TIMEOUT_SECONDS
        )

    def close(self) -> None:
        for process in self._processes:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()
        self._directory.cleanup()
