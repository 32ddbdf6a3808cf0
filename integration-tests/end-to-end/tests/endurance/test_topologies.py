"""Random topologies with fixed seeds, and a violating and a passing history for each rule."""

import unittest

from harness import ClusterTest
from harness.topologies.accounts import Accounts
from harness.topologies.full_tenant import FullTenantScenario
from harness.topologies.history import Delivery, History, Publish, Session
from harness.topologies.model import Binding, Exchange, Message, Queue, Topology
from harness.topologies.restored import RestoredScenario
from harness.topologies.rules import missing_in_session, violations
from harness.topologies.scenario import Scenario


class RandomTopologies(ClusterTest):
    brokers = 3

    def test_every_confirmed_message_is_accounted_for_and_in_order(self) -> None:
        for seed in range(1, 5):
            with self.subTest(seed=seed):
                Scenario(self.cluster, seed).check()

    def test_a_full_tenant_drains_by_itself_and_loses_nothing(self) -> None:
        for seed in range(11, 14):
            with self.subTest(seed=seed):
                FullTenantScenario(self.cluster, seed).check()

    def test_a_backup_and_restore_changes_nothing(self) -> None:
        for seed in range(5, 8):
            with self.subTest(seed=seed):
                scenario = RestoredScenario(self.cluster, seed)
                scenario.check()
                self.assertGreater(scenario.saved_messages, 0)


class Rules(unittest.TestCase):
    """Messages 0 and 1 go to the queues `a` and `b`, and `a` dead-letters to `dead`."""

    def setUp(self) -> None:
        self.exchange = Exchange("x", "fanout", bindings=[Binding("a"), Binding("b")])
        self.a = Queue("a", options={"dead-letter-exchange": "", "dead-letter-routing-key": "dead"})
        queues = {it.name: it for it in (self.a, Queue("b"), Queue("dead"))}
        self.topology = Topology({"x": self.exchange}, queues)
        messages = [Message("p", number, "x", "", {"customer": "ann"}) for number in range(2)]
        self.history = History({it.id: Publish(it, 0, "confirmed") for it in messages})
        self.session = Session("first", 0, "closed")

    def ack(self, number: int, *path: str) -> Delivery:
        at, reasons = len(self.history.deliveries) + 1, ("rejected",) * (len(path) - 1)
        delivery = Delivery(f"p#{number}", path, reasons, self.session, at)
        delivery.settle, delivery.released_at = "ack", at
        self.history.deliveries.append(delivery)
        return delivery

    def expect(self, *broken: str) -> None:
        self.assertEqual(tuple(violations(self.topology, self.history)), broken)

    def missing(self, *excused: str) -> list[str]:
        return Accounts(self.topology, self.history).missing(frozenset(excused))

    def test_the_mqtt_session_gets_exactly_the_messages_that_match(self) -> None:
        self.topology.exchanges["amq.topic"] = Exchange("amq.topic", "topic")
        for number, key in enumerate(["mail.eu", "order.eu"]):
            message = Message("m", number, "amq.topic", key)
            self.history.publishes[message.id] = Publish(message, 0, "confirmed")
        self.history.session_prefix = "mail."
        self.assertEqual(missing_in_session(self.history), ["m#0"])
        self.history.session_messages.append("m#0")
        self.assertEqual(missing_in_session(self.history), [])
        self.expect()
        self.history.session_messages.append("m#1")
        self.expect("session_misrouted")

    def test_a_neglected_queue_excuses_only_its_own_copies(self) -> None:
        self.ack(0, "b")
        self.assertEqual(self.missing("a"), ["p#1 in b"])

    def test_a_rejected_message_is_missing_until_its_dead_letter_arrives(self) -> None:
        self.ack(0, "a")
        self.ack(1, "a").settle = "reject"
        self.assertEqual(self.missing("b"), ["p#1 in a"])
        self.ack(1, "a", "dead")
        self.assertEqual(self.missing("b"), [])

    def test_only_a_stored_message_must_reach_every_dead_letter_target(self) -> None:
        self.topology.exchanges["y"] = Exchange("y", "fanout", False, None, [Binding("dead")])
        self.topology.exchanges["y"].bindings.append(Binding("full"))
        self.topology.queues["full"] = Queue("full")
        self.a.options |= {"dead-letter-exchange": "y", "overflow": "reject-publish-dlx"}
        self.ack(0, "a")
        self.ack(1, "a", "dead")
        self.assertEqual(self.missing("b"), ["p#1 in a>full"])
        self.history.publishes["p#1"].outcome = "nacked"
        self.assertEqual(self.missing("b"), [])

    def test_a_dead_letter_needs_a_cause(self) -> None:
        self.ack(0, "a", "dead")
        self.expect("wrongly_dead_lettered")
        self.ack(0, "a").settle = "reject"
        self.expect()

    def test_a_hash_exchange_chooses_one_queue(self) -> None:
        self.ack(0, "a")
        self.ack(0, "b")
        self.expect()
        self.exchange.type = "x-modulus-hash"
        self.expect("misrouted")

    def test_only_a_length_limit_refuses(self) -> None:
        self.history.publishes["p#0"].outcome = "nacked"
        self.expect("refused")
        self.a.options["overflow"] = "reject-publish"
        self.expect()

    def test_an_acked_message_returns_only_marked_and_after_a_crash(self) -> None:
        self.ack(0, "a")
        repeat = self.ack(0, "a")
        self.expect("duplicated", "resurrected")
        repeat.is_redelivered, self.session.end = True, "crashed"
        self.expect()

    def test_only_a_delayed_exchange_must_honour_the_delay(self) -> None:
        self.history.publishes["p#0"].message.headers["x-delay"] = 1100
        self.ack(0, "a")
        self.expect()
        self.exchange.is_delayed = True
        self.expect("early")

    def test_a_group_is_delivered_one_at_a_time_and_in_order(self) -> None:
        self.ack(1, "a").released_at = 9
        self.ack(0, "a")
        self.expect()
        self.a.options["group-by"] = "header:customer"
        self.expect("held_twice", "out_of_order")

    def test_a_cursor_has_one_reader_at_a_time(self) -> None:
        self.a.type = "stream"
        first = self.ack(0, "a")
        self.ack(1, "a").session = Session("second", 0, "closed")
        self.expect()
        first.released_at = 9
        self.expect("held_twice")

    def test_a_reader_gets_ascending_offsets(self) -> None:
        self.a.type = "stream"
        self.ack(0, "a").stream_offset = 1
        self.expect()
        self.ack(1, "a").stream_offset = 0
        self.expect("stream_rewound")
