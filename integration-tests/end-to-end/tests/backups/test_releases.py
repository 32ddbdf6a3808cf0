"""Whatever a release has stored or backed up opens whole in the binary under test.

Each release wrote its own fixture. The modules in harness/releases/ show what it was told to store.
"""

import json
import re
import tempfile
import time
import unittest
from contextlib import ExitStack
from datetime import UTC
from pathlib import Path

from harness import REPOSITORY, eventually
from harness.releases import archive, cluster, dev, jobs, listing
from harness.releases.amqp import numbered
from harness.releases.native import Session, protocol
from harness.releases.standalone import Standalone

SET_BROKER_STATE, DRAINING = 17, 1
WRONG_PASSWORD, NOT_PERMITTED = 107, 208
REPAIRS = ("damage_found_total", "damaged_copies_total", "snapshots_received_total")


class ReleaseTest(unittest.TestCase):
    maxDiff = None

    @classmethod
    def release(cls):
        return cls.__name__.removeprefix("Release_").replace("_", ".")

    @classmethod
    def setUpClass(cls):
        cls.fixture = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        archive.unpack(cls.release(), cls.fixture)

    def setUp(self):
        self.cleanup = self.enterContext(ExitStack())


class ClusterScenario:
    def test_a_stopped_cluster_starts_whole_and_its_backups_restore(self):
        directory = self.fixture / "cluster"
        expected = json.loads((directory / "expected.json").read_text())
        state = expected["state"]
        zookeeper = cluster.start_zookeeper(self.cleanup, directory)
        with self.subTest("data directories"), ExitStack() as cleanup:
            brokers = cluster.Brokers(cleanup, f"{zookeeper}/bellwether", directory)
            self.check_each_replica(brokers, state)
            self.check_logins(brokers)
            self.check_deliveries(brokers, state)
            if time.time() * 1000 > expected["made_ms"] + cluster.FLEETING_TTL_MS:
                [first] = brokers.root.consume(listing.FLEETING, [protocol.ACK])
                self.assertEqual(first.body, b"stays")
            self.check_routes(brokers)
        with self.subTest("backups"), ExitStack() as cleanup:
            brokers = cluster.Brokers(cleanup, f"{zookeeper}/restored", directory / "restored")
            for arguments in cluster.backup_arguments(directory):
                brokers.cli("restore", *arguments)
            restored = listing.of_cluster(brokers.sessions)
            self.assertEqual(listing.as_restored(restored), listing.as_restored(state))
            self.check_logins(brokers)
            self.check_routes(brokers)

    def check_each_replica(self, brokers, state):
        """Only leaders are read from, so each broker leads in turn.

        The others stay drained at the end, or the balancer's handovers would interrupt a consumer.
        """
        for leader in cluster.BROKERS:
            brokers.root.request(SET_BROKER_STATE, leader, None)
            for other in set(cluster.BROKERS) - {leader}:
                brokers.root.request(SET_BROKER_STATE, other, DRAINING)

            def leads_its_queues(leader=leader):
                return all(it[5] == leader for it in brokers.summaries() if leader in it[2])

            eventually(f"broker {leader} leads its queues", leads_its_queues)
            self.assertEqual(listing.of_cluster(brokers.sessions), state)
        # A replica that cannot be read is rebuilt from the others, and then looks whole.
        for metrics in brokers.metrics():
            for name in REPAIRS:
                values = re.findall(rf"^bellwether_{name}\S* (\S+)$", metrics, re.MULTILINE)
                self.assertEqual(set(values), {"0"}, name)

    def check_logins(self, brokers):
        def refusal(user, *request, password=None):
            password = password or cluster.PASSWORDS[user]
            with Session(brokers.addresses, user=user, password=password) as session:
                try:
                    session.request(*request)
                except protocol.BrokerError as error:
                    return error.code
            return None

        status, browse = protocol.CLUSTER_STATUS, listing.BROWSE
        self.assertIsNone(refusal("admin", status))
        self.assertIsNone(refusal("watcher", status))
        self.assertIsNone(refusal("billing", browse, "invoices", 0, None, 1, 1000))
        self.assertEqual(refusal("billing", browse, "orders", 0, None, 1, 1000), NOT_PERMITTED)
        self.assertEqual(refusal("billing", status, password="wrong"), WRONG_PASSWORD)

    def check_deliveries(self, brokers, state):
        for vhost, session in brokers.sessions.items():
            for name, queue in state["vhosts"][vhost]["queues"].items():
                waiting = queue.get("messages", [])
                # A message that waits for its retry comes first in its queue.
                waiting = waiting[listing.counts(session, name)["delayed"] :]
                if not waiting:
                    continue
                top = queue["in_force"]["limits"]["max_priority"] or 0
                waiting = sorted(waiting, key=lambda it, top=top: -min(it["priority"], top))
                delivered = session.consume(name, [protocol.ACK] * len(waiting))
                self.assertEqual(
                    [(it.offset, listing.body_text(it.body)) for it in delivered],
                    [(it["offset"], it["body"]) for it in waiting],
                    name,
                )

    def check_routes(self, brokers):
        root = brokers.root
        # The auto-delete queue may be gone at any moment.
        queues = {it[0] for it in listing.summaries(root)} - {"sessions"}

        def enqueued():
            return {queue: listing.counts(root, queue)["enqueued"] for queue in queues}

        expected = enqueued()
        for exchange, key, headers, targets in cluster.ROUTES:
            root.publish(key, [b"new"], exchange, headers)
            for queue in targets:
                expected[queue] += 1
        self.assertEqual(enqueued(), expected)


class AmqpScenario:
    def test_amqp_queues_keep_their_arguments_and_their_messages_their_properties(self):
        brokers = dev.Dev(self.cleanup, self.fixture / "amqp")
        self.assertEqual(brokers.http.get("/api/vhosts/shop").json["description"], "a shop")
        policy = brokers.http.get("/api/policies/shop/short").json
        self.assertEqual(policy["definition"], {"max-length": 500})
        channel = brokers.channel(dev.CLERK, "shop")
        orders = {"plain": range(30), "capped": range(30), "urgent": range(29, -1, -1)}
        # A quorum queue delivers the priorities from 31 on first, and then the lower ones.
        orders |= {"work": range(10, 30), "graves": [6, 8, 4, 2, 0]}
        if self.release() == "0.1.1":
            # Its quorum queues had no priorities, so its consumer rejected the oldest messages.
            orders["graves"] = [0, 2, 4, 6, 8]
        for queue, arguments in dev.SHOP_QUEUES.items():
            channel.declare(queue, arguments)
            messages = channel.get_all(queue)
            bodies = [body.decode() for _, _, body in messages]
            self.assertEqual(bodies, [f"body {it}" * it for it in orders[queue]], queue)
            for number, (method, properties, _) in zip(orders[queue], messages):
                address = ("events", f"order.{number % 7}")
                if queue == "graves":
                    [death] = properties.headers["x-death"]
                    self.assertEqual((death["queue"], death["reason"]), ("work", "rejected"))
                    own = (it for it in properties.headers.items() if "death" not in it[0])
                    properties.headers, address = dict(own), ("", "graves")
                self.assertEqual((method.exchange, method.routing_key), address)
                # Some versions of pika decode a timestamp without its time zone, which is UTC.
                properties.headers["when"] = properties.headers["when"].replace(tzinfo=UTC)
                found = {key: it for key, it in vars(properties).items() if it is not None}
                self.assertEqual(found, dev.order_properties(number))


class FeaturesScenario:
    def test_streams_schedules_groups_and_hash_routes_are_kept(self):
        brokers = dev.Dev(self.cleanup, self.fixture / "features")
        [topics] = brokers.http.get("/api/topic-permissions").json
        self.assertEqual((topics["user"], topics["write"]), ("clerk", "^eu"))
        channel = brokers.channel()
        self.assertEqual(channel.read_stream("events"), numbered("event", range(20)))
        self.assertEqual(channel.read_stream("events", "billing"), numbered("event", range(7, 20)))

        self.assertEqual(channel.bodies("reminders"), [])
        brokers.cli("exchange", "release", "later", "--all")
        brokers.cli("queue", "release", "reminders", "--all")
        released = channel.consume("reminders", 21)
        self.assertCountEqual(released, ["scheduled", *numbered("delayed", range(20))])

        self.assertCountEqual(channel.bodies("grouped"), numbered("order", range(3)))
        channel.pika.basic_ack(multiple=True)
        self.assertCountEqual(channel.consume("grouped", 17), numbered("order", range(3, 20)))

        for key in numbered("key", range(20)):
            channel.publish(key, key, "hash")
        right = [0, 2, 5, 9, 10, 11, 13, 14, 16]
        self.assertEqual(channel.bodies("right"), numbered("key", right))
        left = [it for it in range(20) if it not in right]
        self.assertEqual(channel.bodies("left"), numbered("key", left))


class KeysScenario:
    def test_deduplication_keys_offsets_partitions_pauses_and_limits_are_kept(self):
        brokers = dev.Dev(self.cleanup, self.fixture / "keys")
        channel = brokers.channel()
        dev.publish_with_keys(channel, 12)
        self.assertEqual(channel.bodies("by-header"), numbered("bill", [10, 11]))
        self.assertEqual(channel.bodies("by-id"), numbered("job", range(12)))
        client = brokers.stream_client()
        self.assertEqual(dev.stored_offset(client), 6)
        dev.publish_with_ids(client, 12)
        self.assertEqual(channel.read_stream("ledger"), numbered("entry", range(1, 13)))

        self.assertEqual(channel.bodies("paused"), [])
        brokers.cli("queue", "resume", "paused")
        self.assertEqual(channel.consume("paused", 9), numbered("order", range(9)))
        brokers.cli("publish", "--queue=again", "--from-export", brokers.export)
        self.assertEqual(channel.bodies("again"), numbered("order", [1, 3, 5, 7]))

        dev.publish_invoices(brokers, "second")
        for partition, customers in enumerate([[1, 3, 5, 7], [4, 6, 8], [0, 2]]):
            invoices = numbered("first", customers) + numbered("second", customers)
            self.assertEqual(channel.read_stream(f"invoices-{partition}"), invoices)
        [limits] = brokers.http.get("/api/vhost-limits").json
        self.assertEqual(limits["value"], {"max-queues": 500})
        [cap] = brokers.http.get("/api/operator-policies").json
        self.assertEqual(cap["definition"], {"max-length": 100_000})


class StandaloneScenario:
    def test_a_standalone_store_opens_whole(self):
        self.check_standalone(Standalone(self.cleanup, self.fixture / "standalone/data"))

    def test_the_backup_of_a_standalone_broker_restores(self):
        broker = Standalone(self.cleanup, self.fixture / "standalone/restored")
        broker.cli("restore", "--all", str(self.fixture / "standalone/backup"), "--replace")
        self.check_standalone(broker)

    def check_standalone(self, broker):
        readings = [(f"rooms/{it}", b"reading %d" % it, [("unit", "C")]) for it in range(10)]

        def receive_readings(device, qos):
            messages = [device.receive() for _ in readings]
            self.assertEqual({message.qos for message in messages}, {qos})
            return [(it.topic, it.payload, it.properties.UserProperty) for it in messages]

        for qos in (1, 2):
            display = broker.device(f"display{qos}", persistent=True)
            self.assertTrue(display.session_present)
            self.assertEqual(receive_readings(display, qos), readings)
        newcomer = broker.device("newcomer")
        newcomer.subscribe("rooms/#", 1)
        self.assertCountEqual(receive_readings(newcomer, 1), readings)

        channel = broker.channel()
        self.assertEqual(channel.read_stream("events", "billing"), numbered("events", [0, 3, 6, 9]))
        self.assertEqual(channel.consume("inbox", 12), numbered("outbox", range(12)))
        self.assertEqual(channel.consume("graveyard", 12), numbered("jobs", range(12)))


class JobsScenario:
    def test_failure_reasons_pending_results_and_updates_are_kept(self):
        self.check_jobs(Standalone(self.cleanup, self.fixture / "jobs/data"))

    def test_the_backup_of_jobs_restores_with_its_kept_messages(self):
        """Only a restore starts the seven days of a kept message again."""
        broker = Standalone(self.cleanup, self.fixture / "jobs/restored")
        broker.cli("restore", "--all", str(self.fixture / "jobs/backup"), "--replace")
        self.check_jobs(broker)
        channel = broker.channel()
        channel.declare("late")
        channel.pika.queue_bind("late", "unbound")
        self.assertEqual(channel.consume("late", jobs.JOBS), numbered("rejects", range(jobs.JOBS)))

    def check_jobs(self, broker):
        channel = broker.channel(jobs.NEW_LOGIN)
        failed = channel.get_all("failed")
        self.assertCountEqual([it[2].decode() for it in failed], numbered("mail", range(jobs.JOBS)))
        for _, properties, _ in failed:
            self.assertIn(jobs.REASON, properties.headers["x-failure-reason"])
        self.assertEqual((channel.bodies("mail"), channel.bodies("orders")), ([], []))
        invoices = channel.consume("invoices", jobs.RESULTS)
        self.assertEqual(invoices, numbered("invoice", range(jobs.RESULTS)))
        self.assertEqual(channel.bodies("edited"), numbered("edited", range(jobs.JOBS)))
        for length in (5, 7):
            channel.declare("edited", {"x-max-length": length})


class Release_0_1_0(ClusterScenario, ReleaseTest):
    pass


class Release_0_1_1(ClusterScenario, AmqpScenario, ReleaseTest):
    pass


class Release_0_1_2(ClusterScenario, AmqpScenario, FeaturesScenario, ReleaseTest):
    pass


class Release_0_1_3(ClusterScenario, FeaturesScenario, StandaloneScenario, ReleaseTest):
    pass


class Release_0_1_4(ClusterScenario, FeaturesScenario, StandaloneScenario, ReleaseTest):
    pass


class Release_0_1_5(
    ClusterScenario, FeaturesScenario, KeysScenario, StandaloneScenario, ReleaseTest
):
    pass


class Release_0_1_6(Release_0_1_5):
    pass


class Release_0_1_7(Release_0_1_5):
    pass


class Release_0_1_8(Release_0_1_5):
    pass


class Release_0_1_9(AmqpScenario, JobsScenario, Release_0_1_5):
    pass


class Coverage(unittest.TestCase):
    def test_every_release_in_the_changelog_has_a_class(self):
        changelog = (REPOSITORY / "CHANGELOG.md").read_text()
        released = re.findall(r"^## ([\d.]+)$", changelog, re.MULTILINE)
        tested = [it.release() for name, it in globals().items() if name.startswith("Release_")]
        self.assertCountEqual(tested, released)
