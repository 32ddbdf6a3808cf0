"""A blocking MQTT 5 client on top of Eclipse Paho. It reads only while a call waits."""

# The lint tools run without Paho.
# mypy: disable-error-code="import-untyped"

import time
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from urllib.parse import urlsplit

from paho.mqtt.client import Client, ConnectFlags, DisconnectFlags, MQTTMessage, MQTTv5
from paho.mqtt.enums import CallbackAPIVersion
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho.mqtt.reasoncodes import ReasonCode

from harness import TIMEOUT_SECONDS

FIRST_FAILURE_REASON = 0x80
SESSION_EXPIRY_SECONDS = 3600


def describe(packet: str, reason: ReasonCode, properties: Properties | None) -> str:
    text = getattr(properties, "ReasonString", "no reason string")
    return f"{packet} {reason.value:#04x} ({reason}): {text}"


class MqttClient:
    """Connects to an `mqtt://` or `ws://` URL. A lost connection raises `ConnectionError`."""

    def __init__(
        self,
        url: str,
        client_id: str,
        persistent: bool = False,
        login: tuple[str, str] = ("guest", "guest"),
        *,
        keep_alive: int = 600,
        will: str = "",
        receive_maximum: int | None = None,
        packet_bytes_max: int | None = None,
    ) -> None:
        """`will` is the topic of a will that holds the client id."""
        address = urlsplit(url)
        self.messages: deque[MQTTMessage] = deque()
        self._reasons: dict[int | None, int] = {}
        self.session_present = False
        self.last_reason = 0
        self._is_accepted = False
        self._end_reason: str | None = None
        self.paho = Client(
            CallbackAPIVersion.VERSION2,
            client_id,
            protocol=MQTTv5,
            transport="websockets" if address.scheme == "ws" else "tcp",
            reconnect_on_failure=False,
        )
        self.paho.ws_set_options(address.path or "/ws")
        self.paho.username_pw_set(*login)
        if will:
            self.paho.will_set(will, client_id, 1)
        self.paho.on_connect = lambda _c, _u, *packet: self._on_connack(*packet)
        self.paho.on_disconnect = lambda _c, _u, *packet: self._on_disconnect(*packet)
        self.paho.on_message = lambda _c, _u, message: self.messages.append(message)
        self.paho.on_publish = lambda _c, _u, mid, reason, _p: self._answer(mid, reason.value)
        self.paho.on_subscribe = lambda _c, _u, mid, given, _p: self._answer(mid, given[0].value)
        self.paho.on_unsubscribe = self.paho.on_subscribe
        properties = Properties(PacketTypes.CONNECT)
        properties.SessionExpiryInterval = SESSION_EXPIRY_SECONDS if persistent else 0
        if receive_maximum:
            properties.ReceiveMaximum = receive_maximum
        if packet_bytes_max:
            properties.MaximumPacketSize = packet_bytes_max
        host, port = address.hostname or "", address.port or 0
        self.paho.connect(host, port, keep_alive, clean_start=not persistent, properties=properties)
        self._wait("CONNACK", lambda: self._is_accepted)

    def reconnect_with_will(self, topic: str, delay_seconds: int = 0) -> None:
        properties = Properties(PacketTypes.WILLMESSAGE)
        properties.WillDelayInterval = delay_seconds
        self.paho.will_set(topic, "will", 1, properties=properties)
        self._is_accepted = False
        self.paho.reconnect()
        self._wait("CONNACK", lambda: self._is_accepted)

    def subscribe(self, topic_filter: str, qos: int = 1) -> None:
        if not self.try_subscribe(topic_filter, qos):
            raise AssertionError(f"the subscription to {topic_filter} was refused")

    def try_subscribe(self, topic_filter: str, qos: int = 1) -> bool:
        return self._succeeds(self.paho.subscribe(topic_filter, qos)[1])

    def unsubscribe(self, topic_filter: str) -> None:
        if not self._succeeds(self.paho.unsubscribe(topic_filter)[1]):
            raise AssertionError(f"the subscription to {topic_filter} was not removed")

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

    def publish_burst(self, messages: Iterable[tuple[str, str]]) -> list[bool]:
        """Like `publish` for each topic and payload, but sends them all before it waits."""
        packet_ids = [self.paho.publish(topic, payload, 1).mid for topic, payload in messages]
        return [self._succeeds(packet_id) for packet_id in packet_ids]

    def receive(self) -> MQTTMessage:
        self._wait("message", lambda: bool(self.messages))
        return self.messages.popleft()

    def poll(self, seconds: float = 0.05) -> None:
        """Sends and receives once. New messages are acknowledged and added to `messages`."""
        if error := self.paho.loop(seconds):
            raise ConnectionError(f"the MQTT connection ended: {self._end_reason or repr(error)}")

    def close(self, session_expiry: int | None = None) -> None:
        """`session_expiry` replaces the seconds for which a persistent session is kept."""
        properties = None
        if session_expiry is not None:
            properties = Properties(PacketTypes.DISCONNECT)
            properties.SessionExpiryInterval = session_expiry
        self.paho.disconnect(properties=properties)

    def _on_connack(
        self, flags: ConnectFlags, reason: ReasonCode, properties: Properties | None
    ) -> None:
        self._is_accepted, self.session_present = not reason.is_failure, flags.session_present
        self._end_reason = None if self._is_accepted else describe("CONNACK", reason, properties)

    def _on_disconnect(
        self, flags: DisconnectFlags, reason: ReasonCode, properties: Properties | None
    ) -> None:
        if flags.is_disconnect_packet_from_server:
            self._end_reason = describe("DISCONNECT", reason, properties)

    def _answer(self, packet_id: int, reason: int) -> None:
        self._reasons[packet_id] = reason

    def _succeeds(self, packet_id: int | None) -> bool:
        self._wait("acknowledgement", lambda: packet_id in self._reasons)
        self.last_reason = self._reasons.pop(packet_id)
        return self.last_reason < FIRST_FAILURE_REASON

    def _wait(self, what: str, done: Callable[[], bool]) -> None:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not done():
            if time.monotonic() > deadline:
                raise AssertionError(f"no {what} within {TIMEOUT_SECONDS} s")
            self.poll()
