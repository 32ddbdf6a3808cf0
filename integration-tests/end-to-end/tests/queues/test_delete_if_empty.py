"""`if-empty` and the messages that a consumer holds."""

import subprocess

import pika
from harness import TIMEOUT_SECONDS, binary
from harness.queue_setup import QueueTest


class HeldMessages(QueueTest):
    brokers = 3

    def channel(self):
        parameters = pika.URLParameters(self.cluster.broker(1).amqp_url)
        return self.enterContext(pika.BlockingConnection(parameters)).channel()

    def hold(self, queue, queue_type, auto_ack=False):
        """Returns a channel that has taken the queue's only message."""
        self.declare(queue, queue_type=queue_type)
        self.publish(queue, "job")
        worker = self.channel()
        self.assertEqual(worker.basic_get(queue, auto_ack)[2], b"job")
        return worker

    def test_the_cli_and_the_http_api_refuse_every_type_of_queue(self):
        for queue in "classic", "quorum":
            worker = self.hold(queue, queue)
            command = [binary(), "queue", "delete", queue, "--if-empty"]
            command += ["--connect", self.cluster.broker(1).address]
            done = subprocess.run(
                command, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False
            )
            self.assertIn("holds messages (1)", done.stderr)
            self.expect(400, self.http.delete(f"/api/queues/%2F/{queue}?if-empty=true"))
            worker.close()
            self.wait_for(queue, ["job"])

    def test_amqp_ignores_them_only_in_a_classic_queue(self):
        self.hold("ignored", "classic")
        self.channel().queue_delete("ignored", if_empty=True)
        self.expect(404, self.http.get("/api/queues/%2F/ignored"))
        self.hold("counted", "quorum")
        with self.assertRaisesRegex(pika.exceptions.ChannelClosedByBroker, "406"):
            self.channel().queue_delete("counted", if_empty=True)

    def test_a_delete_does_not_overtake_the_ack_before_it(self):
        for number in range(10):
            queue, auto_ack = f"done-{number}", number % 2 == 0
            worker = self.hold(queue, "quorum", auto_ack)
            if not auto_ack:
                worker.basic_ack(1)
            worker.queue_delete(queue, if_empty=True)
            self.expect(404, self.http.get(f"/api/queues/%2F/{queue}"))
