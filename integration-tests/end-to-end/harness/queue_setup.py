"""Sets up queues and messages through the HTTP API."""

from typing import Any

from harness import ClusterTest, eventually, segment


class QueueTest(ClusterTest):
    """Helpers for queues in the default virtual host."""

    def declare(self, queue: str, **arguments: Any) -> None:
        named = {f"x-{name.replace('_', '-')}": value for name, value in arguments.items()}
        body = {"durable": True, "arguments": named}
        self.expect(201, self.http.put(f"/api/queues/%2F/{segment(queue)}", body))

    def publish(
        self, queue: str, *bodies: str, encoding: str = "string", **properties: Any
    ) -> None:
        for body in bodies:
            message = {"routing_key": queue, "payload": body, "payload_encoding": encoding}
            path = "/api/exchanges/%2F/amq.default/publish"
            answer = self.expect(200, self.http.post(path, {**message, "properties": properties}))
            self.assertTrue(answer["routed"])

    def dead_letter(self, queue: str, to: str, *bodies: str) -> None:
        """Declares `queue`, and rejects `bodies` from it into the existing queue `to`."""
        before = self.bodies(to)
        self.declare(queue, dead_letter_exchange="", dead_letter_routing_key=to)
        self.publish(queue, *bodies)
        order = {"count": len(bodies), "ackmode": "reject_requeue_false", "encoding": "auto"}
        self.expect(200, self.http.post(f"/api/queues/%2F/{segment(queue)}/get", order))
        self.wait_for(to, [*before, *bodies])

    def browse(self, queue: str, query: str = "") -> Any:
        path = f"/api/bellwether/queues/%2F/{segment(queue)}/messages{query}"
        return self.expect(200, self.http.get(path))

    def bodies(self, queue: str) -> list[str]:
        return [message["body_text"] for message in self.browse(queue)["items"]]

    def wait_for(self, queue: str, bodies: list[str]) -> None:
        eventually(f"{queue} holds {bodies}", lambda: self.bodies(queue) == bodies)
