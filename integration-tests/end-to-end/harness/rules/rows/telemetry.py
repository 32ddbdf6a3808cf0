"""Audit lines and trace spans."""

import hashlib
from collections.abc import Iterator
from contextlib import contextmanager

from harness import eventually
from harness.rules.broker import ADMIN, AUDITED
from harness.rules.vhost import Vhost
from harness.rules.way import Message, Way


def publish_audit(way: Way, vhost: Vhost) -> None:
    way = way.as_user(AUDITED)
    vhost.add_queue("jobs", key="#")
    before = vhost.broker.audited_refusals(AUDITED)
    way.publish(Message())
    assert vhost.broker.audited_refusals(AUDITED) == before
    vhost.deny(AUDITED, write=way.written_object)
    with _audited_refusal(way, way.audited_object):
        way.publish(Message())


def subscribe_audit(way: Way, vhost: Vhost) -> None:
    way = way.as_user(AUDITED)
    vhost.deny(AUDITED, read="amq.topic")
    with _audited_refusal(way, way.audited_object):
        way.subscribe("news")


def administration_audit(way: Way, vhost: Vhost) -> None:
    way = way.as_user(AUDITED)
    path = f"users/{AUDITED}"
    vhost.cleanup.callback(vhost.broker.api, "PUT", path, {"tags": "policymaker"})
    with _audited_refusal(way, "administrator"):
        way.make_administrator(AUDITED)
    assert vhost.broker.api("GET", path)["tags"] == ["policymaker"]
    way.as_user(ADMIN).make_administrator(AUDITED)
    assert "administrator" in vhost.broker.api("GET", path)["tags"]


def publish_span(way: Way, vhost: Vhost) -> None:
    vhost.add_queue("jobs", key="#")
    trace_id = hashlib.sha256(vhost.name.encode()).hexdigest()[:32]
    way.publish(Message(headers={"traceparent": f"00-{trace_id}-{'17' * 8}-01"}))

    def has_spans() -> bool:
        return vhost.broker.count_spans(trace_id, "bellwether publish") == way.publishes_per_message

    eventually("each publish has a span", has_spans)


@contextmanager
def _audited_refusal(way: Way, text: str) -> Iterator[None]:
    earlier = len(way.broker.audited_refusals(way.user))
    with way.refused("access"):
        yield
    line = eventually("it is audited", lambda: way.broker.audited_refusals(way.user)[earlier:])[0]
    assert text in str(line) and line["from"] == "127.0.0.1", line
