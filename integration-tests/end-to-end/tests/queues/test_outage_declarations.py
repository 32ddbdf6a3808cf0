"""Queues that are declared while most brokers are down."""

import json
import subprocess

import pika
from harness import TIMEOUT_SECONDS, binary, eventually
from harness.queue_setup import QueueTest
from harness.server import Server, coordinator_flag


class OneOfThree(QueueTest):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        flag = coordinator_flag(cls.cluster)
        cls.others = [cls.enterClassContext(Server(flag, broker_id=id)) for id in (2, 3)]

    def setUp(self):
        for server in self.others:
            server.stop()
        eventually("one broker is live", lambda: len(self.cli("cluster status")["brokers"]) == 1)

    def cli(self, command):
        return json.loads(self.cluster.cli(*command.split(), "--json"))

    def explain(self, queue):
        return self.expect(200, self.http.get(f"/api/bellwether/queues/%2F/{queue}/explain"))

    def is_confirmed(self, queue, body):
        command = [binary(), "publish", "--queue", queue, body, "--timeout=2s"]
        command += ["--connect", self.cluster.broker(1).address]
        done = subprocess.run(command, capture_output=True, timeout=TIMEOUT_SECONDS, check=False)
        return done.returncode == 0

    def test_confirms_wait_for_a_second_broker(self):
        declared = self.cli("queue declare orders")
        self.assertEqual((declared["replicas"], declared["min_isr"]), ([1], 2))
        self.assertIn("confirms nothing", declared["warning"])
        self.assertFalse(self.is_confirmed("orders", "early"))
        self.assertIn("Start the brokers that are down", json.dumps(self.explain("orders")))

        self.others[0].restart()
        eventually("the queue confirms", lambda: self.is_confirmed("orders", "late"))
        self.assertIn("late", self.bodies("orders"))
        self.assertEqual(sorted(self.cli("queue describe orders")["in_sync"]), [1, 2])

    def test_a_forced_recovery_lets_the_queue_go_on_alone(self):
        self.cli("queue declare urgent")
        self.cluster.cli("recover", "urgent", "--force", "--yes")
        eventually("the queue confirms", lambda: self.is_confirmed("urgent", "job"))

    def test_a_queue_with_one_replica_confirms(self):
        self.cli("queue declare scratch --replicas 1")
        self.publish("scratch", "job")
        self.assertEqual(self.bodies("scratch"), ["job"])

    def test_amqp_declares_binds_and_deletes_and_its_exclusive_queues_confirm(self):
        parameters = pika.URLParameters(self.cluster.broker(1).amqp_url)
        channel = self.enterContext(pika.BlockingConnection(parameters)).channel()
        channel.confirm_delivery()
        for _ in "new", "existing":
            channel.queue_declare("events", durable=True)
        channel.queue_bind("events", "amq.fanout")
        self.assertEqual(self.cli("queue describe events")["min_isr"], 2)
        channel.basic_cancel(channel.basic_consume("events", print))
        channel.queue_delete("events")

        own = channel.queue_declare("", exclusive=True).method.queue
        channel.basic_publish("", own, b"reply", mandatory=True)
        self.assertEqual(channel.basic_get(own, auto_ack=True)[2], b"reply")
