"""A blocking MQTT 5 client on top of Eclipse Paho. It reads only while a call waits."""

# The lint tools run without Paho.
# mypy: disable-error-code="import-untyped"

import time
from collections import deque
from collections.abc import Callable, Mapping
from urllib.parse import urlsplit

from harness import TIMEOUT_SECONDS
from paho.mqtt.client import Client, MQTTMessage, MQTTv5
from paho.mqtt.enums import CallbackAPIVersion
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

FIRST_FAILURE_REASON = 0x80
SESSION_EXPIRY_SECONDS = 3600


class MqttClient:
    """Connects to an `mqtt://` or `ws://` URL. A lost connection raises `ConnectionError`."""

    def __init__(
        self,
        url: str,
        client_id: str,
        persistent: bool = False,
        login: tuple[str, str] = ("guest", "guest"),
    ) -> None:
        address = urlsplit(url)
        self.messages: deque[MQTTMessage] = deque()
        self._reasons: dict[int | None, int] = {}
        self.paho = Client(
            CallbackAPIVersion.VERSION2,
            client_id,
            protocol=MQTTv5,
            transport="websockets" if address.scheme == "ws" else "tcp",
            reconnect_on_failure=False,
        )
        self.paho.ws_set_options("/ws")
        self.paho.username_pw_set(*login)
        accepted: list[bool] = []
        self.paho.on_connect = lambda _c, _u, flags, *_: accepted.append(flags.session_present)
        self.paho.on_message = lambda _c, _u, message: self.messages.append(message)
        self.paho.on_publish = lambda _c, _u, mid, reason, _p: self._answer(mid, reason.value)
        self.paho.on_subscribe = lambda _c, _u, mid, given, _p: self._answer(mid, given[0].value)
        properties = Properties(PacketTypes.CONNECT)
        properties.SessionExpiryInterval = SESSION_EXPIRY_SECONDS if persistent else 0
        host, port = address.hostname or "", address.port or 0
        self.paho.connect(host, port, 600, clean_start=not persistent, properties=properties)
        self._wait("CONNACK", lambda: bool(accepted))
        self.session_present = accepted[0]

    def subscribe(self, topic_filter: str, qos: int = 1) -> None:
        if not self._succeeds(self.paho.subscribe(topic_filter, qos)[1]):
            raise AssertionError(f"the subscription to {topic_filter} was refused")

    def publish(
        self,
        topic: str,
        payload: str | bytes,
        qos: int = 1,
        retain: bool = False,
        headers: Mapping[str, str] | None = None,
    ) -> bool:
        """Waits for the acknowledgement, and returns whether it reports success."""
        properties = Properties(PacketTypes.PUBLISH)
        properties.UserProperty = list((headers or {}).items())
        return self._succeeds(self.paho.publish(topic, payload, qos, retain, properties).mid)

    def receive(self) -> MQTTMessage:
        self._wait("message", lambda: bool(self.messages))
        return self.messages.popleft()

    def poll(self, seconds: float = 0.05) -> None:
        """Sends and receives once. New messages are acknowledged and added to `messages`."""
        if error := self.paho.loop(seconds):
            raise ConnectionError(f"the MQTT connection ended: {error!r}")

    def close(self) -> None:
        self.paho.disconnect()

    def _answer(self, packet_id: int, reason: int) -> None:
        self._reasons[packet_id] = reason

    def _succeeds(self, packet_id: int | None) -> bool:
        self._wait("acknowledgement", lambda: packet_id in self._reasons)
        return self._reasons.pop(packet_id) < FIRST_FAILURE_REASON

    def _wait(self, what: str, done: Callable[[], bool]) -> None:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not done():
            if time.monotonic() > deadline:
                raise AssertionError(f"no {what} within {TIMEOUT_SECONDS} s")
            self.poll()
