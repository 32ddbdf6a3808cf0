"""The scenario `standalone`: a standalone broker's data directory, and its `backup --all`.

It has users, MQTT sessions, retained messages, a blocked shovel, a blocked dead-letter target and a
cursor with gaps.
"""

from contextlib import ExitStack, closing
from pathlib import Path

from harness import Http
from harness.mqtt_client import MqttClient
from harness.releases.amqp import Channel
from harness.releases.dev import ALL_RIGHTS, CLERK, put
from harness.server import Server

ADMIN = ("admin", "a long password")
NEVER = 0xFFFF_FFFF


class Standalone:
    def __init__(self, cleanup: ExitStack, data: Path) -> None:
        self._cleanup = cleanup
        self._server = cleanup.enter_context(Server(listeners=["mqtt"], admin=ADMIN, data=data))
        self.cli = self._server.cli
        self.http = Http(f"http://{self._server.addresses['http']}", ADMIN)

    def channel(self, login: tuple[str, str] = ADMIN) -> Channel:
        return Channel(self._cleanup, self._server.port("amqp"), login)

    def device(self, client_id: str, persistent: bool = False) -> MqttClient:
        url = f"mqtt://{self._server.addresses['mqtt']}"
        return self._cleanup.enter_context(closing(MqttClient(url, client_id, persistent, CLERK)))


def record(directory: Path) -> None:
    with ExitStack() as cleanup:
        fill(Standalone(cleanup, directory / "data"))
    with ExitStack() as cleanup:
        Standalone(cleanup, directory / "data").cli("backup", "--all", str(directory / "backup"))


def fill(broker: Standalone) -> None:
    put(broker.http, "users/clerk", {"password": CLERK[1], "tags": ""})
    put(broker.http, "permissions/%2F/clerk", ALL_RIGHTS)
    for qos in (1, 2):
        display = broker.device(f"display{qos}", persistent=True)
        display.subscribe("rooms/#", qos)
        display.close(session_expiry=NEVER)
    sensor = broker.device("sensor")
    for number in range(10):
        assert sensor.publish(f"rooms/{number}", f"reading {number}", 2, True, {"unit": "C"})

    channel = broker.channel()
    channel.declare("events", {"x-queue-type": "stream"})
    channel.declare("outbox")
    for queue in ("inbox", "graveyard"):
        channel.declare(queue, {"x-max-length": 2, "x-overflow": "reject-publish"})
    dead_letters = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "graveyard"}
    channel.declare("jobs", {"x-message-ttl": 1, **dead_letters})
    source = {"src-uri": "amqp://", "src-queue": "outbox"}
    destination = {"dest-uri": "amqp://", "dest-queue": "inbox"}
    put(broker.http, "parameters/shovel/%2F/mover", {"value": source | destination})
    for number in range(12):
        for queue in ("events", "outbox", "jobs"):
            channel.publish(queue, f"{queue} {number}")
    start = {"x-stream-offset": "first", "x-stream-cursor": "billing"}
    channel.consume("events", 12, start, lambda number: number % 3 != 0)
