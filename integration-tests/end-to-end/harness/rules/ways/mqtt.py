"""MQTT 5, through Eclipse Paho."""

from collections.abc import Mapping
from typing import ClassVar

from harness.mqtt_client import MqttClient
from harness.rules.broker import PASSWORD
from harness.rules.way import NO_OPERATIONS, Message, Refused, Send, Take, Way


class Mqtt(Way):
    errors = (ConnectionError, Refused)
    causes: ClassVar[Mapping[str, str]] = {
        "access": "0x87",
        "revoked": "DISCONNECT 0x87",
        "size": "0x97",
        "connections": "0x97",
    }
    exempt: ClassVar[Mapping[str, str]] = {
        **NO_OPERATIONS,
        "its connections count": "uncounted_connections",
        "it has no channels": "user_channels",
        "it cannot name a queue": """
            queue_publish_permission consume_permission browse_permission purge_permission
            declare_queue_permission dead_letter_permission delete_queue_permission
            bind_permission unbind_permission consumer_revocation exclusive_consume
            exclusive_browse exclusive_bind exclusive_purge exclusive_delete reserved_queue_name
            queues_max bindings_max vhost_queues""",
        "it cannot name an exchange": """
            declare_exchange_permission delete_exchange_permission reserved_exchange_name
            built_in_delete built_in_retype internal_exchange exchanges_max""",
        "a session has its own limits, and no consumers": "prefetch_max consumers_max",
        "a publisher attaches nothing": "producers_max",
        "its messages have no user-id": "user_id impersonator",
        "it has no transactions": "transaction_permission transaction_alarm",
        "it manages no users": "administration_audit",
    }

    def prepare(self, message: Message) -> Send:
        assert message.exchange == "amq.topic"
        client = self.connect()

        def send() -> None:
            if not client.publish(message.key, message.body, headers=message.headers):
                raise Refused(hex(client.last_reason))

        return send

    def subscribe(self, key: str) -> Take:
        client = self.connect()
        if not client.try_subscribe(key):
            raise Refused(hex(client.last_reason))
        return lambda: bytes(client.receive().payload)

    def erase_session(self, client_id: str) -> None:
        self.connect(client_id).close()

    def connect(self, client_id: str = "", persistent: bool = False) -> MqttClient:
        url = f"mqtt://{self.broker.ports['mqtt']}"
        login = (f"{self.vhost.name}:{self.user}", PASSWORD)
        client = MqttClient(url, client_id, persistent, login, receive_maximum=1)
        self.vhost.cleanup.callback(client.close)
        return client
