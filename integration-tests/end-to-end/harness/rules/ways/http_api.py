"""The HTTP API."""

from collections.abc import Mapping
from typing import Any, ClassVar

from harness import eventually
from harness.rules.way import Basis, Message, Refused, Send, Take, Way, queue_arguments


class HttpApi(Way):
    causes: ClassVar[Mapping[str, str]] = {
        "access": "^401",
        "revoked": "^401",
        "owner": "^400.*(exclusive|connection)",
        "reserved": "^401",
        "kind": "^400",
        "internal": "internal",
        "user-id": "^400.*user.id",
        "size": "^400.*(size|bytes)",
        "quota": "^400.*-max",
        "queues": "^400.*queue limit",
    }
    exempt: ClassVar[Mapping[str, str]] = {
        "its connections do not count": "vhost_connections user_connections user_channels",
        "it has no transactions": "transaction_permission transaction_alarm",
        "a caller holds nothing between requests": "prefetch_max consumers_max producers_max",
    }

    def prepare(self, message: Message) -> Send:
        properties: dict[str, Any] = {"headers": message.headers}
        if message.user_id:
            properties["user_id"] = message.user_id
        body = {"routing_key": message.key, "payload": message.body.decode()}
        path = f"{message.exchange or 'amq.default'}/publish"
        return lambda: self._call("POST", "exchanges", path, {**body, "properties": properties})

    def consume(self, queue: str, prefetch: int = 1, count: int = 1) -> Take:
        return lambda: self._get(queue, "ack_requeue_false")

    def browse(self, queue: str) -> bytes:
        return self._get(queue, "ack_requeue_true")

    def purge(self, queue: str) -> None:
        self._call("DELETE", "queues", f"{queue}/contents")

    def remove(self, queue: str, basis: Basis) -> None:
        choice = {"basis": f"{basis[0]}.{basis[1]}", "offsets": list(range(100))}
        self._call("POST", "bellwether/queues", f"{queue}/remove", choice)

    def pause(self, queue: str) -> None:
        self._call("POST", "bellwether/queues", f"{queue}/pause")

    def declare_queue(self, name: str, dead_letter_exchange: str = "") -> None:
        arguments = queue_arguments(dead_letter_exchange)
        self._call("PUT", "queues", name, {"durable": True, "arguments": arguments})

    def delete_queue(self, name: str) -> None:
        self._call("DELETE", "queues", name)

    def declare_exchange(self, name: str, kind: str = "topic") -> None:
        self._call("PUT", "exchanges", name, {"type": kind, "durable": True})

    def delete_exchange(self, name: str) -> None:
        self._call("DELETE", "exchanges", name)

    def bind(self, queue: str, key: str) -> None:
        self._call("POST", "bindings", f"e/amq.topic/q/{queue}", {"routing_key": key})

    def unbind(self, queue: str, key: str) -> None:
        self._call("DELETE", "bindings", f"e/amq.topic/q/{queue}/{key}")

    def erase_session(self, client_id: str) -> None:
        self._call("DELETE", "bellwether/sessions", client_id)

    def make_administrator(self, user: str) -> None:
        self._request("PUT", f"users/{user}", {"tags": "administrator"})

    def _get(self, queue: str, mode: str) -> bytes:
        def get() -> Any:
            return self._call("POST", "queues", f"{queue}/get", {"count": 1, "ackmode": mode})

        return str(eventually("a message is ready", get)[0]["payload"]).encode()

    def _call(self, method: str, kind: str, path: str, body: Any = None) -> Any:
        return self._request(method, f"{kind}/{self.vhost.name}/{path}", body)

    def _request(self, method: str, path: str, body: Any) -> Any:
        response = self.broker.http(self.user).request(method, f"/api/{path}", body)
        if response.status >= 300:
            raise Refused(f"{response.status} {response.json['reason']}")
        return response.json if response.body else None
