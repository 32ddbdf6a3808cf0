"""Creates a topology in a new virtual host, through the HTTP API."""

from typing import Any

from harness import Http

from .model import Exchange, Topology


def declare(http: Http, vhost: str, topology: Topology) -> None:
    call(http, "PUT", f"vhosts/{vhost}", {})
    for queue in topology.queues.values():
        if queue.policy:
            policy = {"pattern": f"^{queue.name}$", "definition": queue.policy}
            call(http, "PUT", f"policies/{vhost}/{queue.name}", policy)
    for queue in topology.queues.values():
        arguments = {f"x-{key}": value for key, value in queue.arguments.items()}
        arguments["x-queue-type"] = queue.type
        call(http, "PUT", f"queues/{vhost}/{queue.name}", {"durable": True, "arguments": arguments})
    for exchange in topology.exchanges.values():
        call(http, "PUT", f"exchanges/{vhost}/{exchange.name}", definition(exchange))
        for binding in exchange.bindings:
            kind = "q" if binding.destination in topology.queues else "e"
            path = f"bindings/{vhost}/e/{exchange.name}/{kind}/{binding.destination}"
            call(http, "POST", path, {"routing_key": binding.key, "arguments": binding.arguments})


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
