"""Sets up scheduled messages, delayed exchanges and groups through the HTTP API."""

from typing import Any

from harness import Response, eventually, segment
from harness.queue_setup import QueueTest

HOUR_MS = 3_600_000
# A due time is stored on the queue's clock, which may differ slightly from the wall clock.
CLOCK_TOLERANCE_MS = 100


def operations(kind: str, name: str) -> str:
    """The path of Bellwether's own routes for one of the `queues` or `exchanges`."""
    return f"/api/bellwether/{kind}/%2F/{segment(name)}"


class ScheduleTest(QueueTest):
    """Helpers for the default virtual host. A message's id is its body."""

    def declare_delayed(self, exchange: str, queue: str, key: str) -> None:
        """Declares a delayed topic exchange, and a queue that is bound to it."""
        body = {"type": "x-delayed-message", "arguments": {"x-delayed-type": "topic"}}
        self.expect(201, self.http.put(f"/api/exchanges/%2F/{segment(exchange)}", body))
        self.declare(queue)
        path = f"/api/bindings/%2F/e/{segment(exchange)}/q/{segment(queue)}"
        self.expect(201, self.http.post(path, {"routing_key": key}))

    def send(self, exchange: str, key: str, body: str, **fields: Any) -> Response:
        properties = {"message_id": body, "headers": fields.pop("headers", {})}
        message = {"routing_key": key, "payload": body, "properties": properties, **fields}
        return self.http.post(f"/api/exchanges/%2F/{segment(exchange)}/publish", message)

    def schedule(self, queue: str, body: str, **fields: Any) -> None:
        self.assertTrue(self.expect(200, self.send("amq.default", queue, body, **fields))["routed"])

    def delay(self, exchange: str, key: str, body: str, delay_ms: int = HOUR_MS) -> None:
        sent = self.send(exchange, key, body, headers={"x-delay": delay_ms})
        self.assertTrue(self.expect(200, sent)["routed"])

    def scheduled(self, kind: str, name: str, query: str = "") -> Any:
        return self.expect(200, self.http.get(f"{operations(kind, name)}/scheduled{query}"))

    def scheduled_ids(self, kind: str, name: str) -> list[str]:
        return [item["message_id"] for item in self.scheduled(kind, name)["items"]]

    def assert_due(self, message: Any, due_ms: float) -> None:
        self.assertAlmostEqual(message["due_ms"], due_ms, delta=CLOCK_TOLERANCE_MS)

    def take(self, queue: str) -> list[Any]:
        """Consumes the messages that can be delivered now."""
        order = {"count": 100, "ackmode": "ack_requeue_false", "encoding": "auto"}
        path = f"/api/queues/%2F/{segment(queue)}/get"
        return list(self.expect(200, self.http.post(path, order)))

    def take_one(self, queue: str) -> Any:
        """Waits for a delivery, which must be the only one."""
        messages = eventually(f"{queue} delivers", lambda: self.take(queue))
        self.assertEqual(len(messages), 1, messages)
        return messages[0]
