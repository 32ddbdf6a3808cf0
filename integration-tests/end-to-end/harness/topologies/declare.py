"""Creates a topology in a new virtual host, through the HTTP API."""

from typing import Any

from harness import Http

from .model import TOPIC_EXCHANGE, TWIN, Exchange, Topology


def declare(http: Http, vhost: str, topology: Topology) -> None:
    call(http, "PUT", f"vhosts/{vhost}", {})
    for queue in topology.queues.values():
        if queue.policy:
            policy = {"pattern": f"^{queue.name}({TWIN})?$", "definition": queue.policy}
            call(http, "PUT", f"policies/{vhost}/{queue.name}", policy)
    for queue in topology.queues.values():
        arguments = {f"x-{key}": value for key, value in queue.arguments.items()}
        arguments["x-queue-type"] = queue.type
        for name in {queue.name, queue.consumed_name}:
            call(http, "PUT", f"queues/{vhost}/{name}", {"durable": True, "arguments": arguments})
    for exchange in topology.exchanges.values():
        if exchange.name != TOPIC_EXCHANGE:
            call(http, "PUT", f"exchanges/{vhost}/{exchange.name}", definition(exchange))
        for binding in exchange.bindings:
            kind = "q" if binding.destination in topology.queues else "e"
            path = f"bindings/{vhost}/e/{exchange.name}/{kind}/{binding.destination}"
            call(http, "POST", path, {"routing_key": binding.key, "arguments": binding.arguments})


def start_links(http: Http, vhost: str, topology: Topology) -> None:
    """Each shovel publishes through an exchange, so that dead letters keep their routing keys."""
    for queue in (it for it in topology.queues.values() if it.is_linked):
        twin, here = queue.consumed_name, f"amqp:///{vhost}"
        call(http, "PUT", f"exchanges/{vhost}/{twin}", {"type": "fanout", "durable": True})
        call(http, "POST", f"bindings/{vhost}/e/{twin}/q/{twin}", {})
        value = {
            "src-uri": here,
            "src-queue": queue.name,
            "src-consumer-args": {"x-stream-offset": "first"} if queue.is_stream else {},
            "dest-uri": here,
            "dest-exchange": twin,
        }
        call(http, "PUT", f"parameters/shovel/{vhost}/{queue.name}", {"value": value})


def call(http: Http, method: str, path: str, body: Any = None) -> None:
    response = http.request(method, f"/api/{path}", body)
    if response.status >= 300:
        raise AssertionError(f"{method} {path} {body}: {response.status} {response.body!r}")


def definition(exchange: Exchange) -> dict[str, Any]:
    kind, arguments = exchange.type, {}
    if exchange.is_delayed:
        kind, arguments = "x-delayed-message", {"x-delayed-type": kind}
    if exchange.alternate:
        arguments["alternate-exchange"] = exchange.alternate
    return {"type": kind, "durable": True, "arguments": arguments}
