"""Backups that are taken while applications move orders from one queue to the next."""

import threading

import pika
from backup_setup import BackupTest
from harness import TIMEOUT_SECONDS, eventually

ORDERS = 2_000
BALLAST = 24
KEY = "x-deduplication-header"
DEDUPLICATING = {"message_deduplication": True, "cache_ttl": 3_600_000}
# Queues are saved by name. Each stage is therefore saved before the stage that feeds it.
SHIPPED, BILLED, PLACED = "a-shipped", "c-billed", "e-placed"


class Pipeline(BackupTest):
    def open_channel(self):
        parameters = pika.URLParameters(self.cluster.broker(1).amqp_url)
        parameters.virtual_host, parameters.heartbeat = self.vhost, 0
        return pika.BlockingConnection(parameters).channel()

    def work(self, source, target, stop):
        """Publishes each order with a confirm, and only then acks it."""
        channel = self.open_channel()
        channel.confirm_delivery()
        channel.basic_qos(prefetch_count=5)
        deliveries = channel.consume(source, inactivity_timeout=0.1)
        for method, _, body in deliveries:
            if stop.is_set():
                break
            if method:
                keyed = pika.BasicProperties(headers={KEY: body.decode().strip()})
                channel.basic_publish("", target, body, keyed, mandatory=True)
                channel.basic_ack(method.delivery_tag)
        channel.connection.close()

    def start_workers(self):
        """Returns the function that stops them."""
        stop = threading.Event()
        stages = ((PLACED, BILLED, stop), (BILLED, SHIPPED, stop))
        workers = [threading.Thread(target=self.work, args=stage) for stage in stages]
        for worker in workers:
            worker.start()

        def stop_workers():
            stop.set()
            for worker in workers:
                worker.join(TIMEOUT_SECONDS)

        self.addCleanup(stop_workers)
        return stop_workers

    def test_every_order_of_three_stages_is_shipped_after_a_restore(self):
        self.declare(PLACED)
        self.declare(BILLED, **DEDUPLICATING)
        self.declare(SHIPPED)
        for ballast in ("b-ballast", "d-ballast"):
            self.declare(ballast)
            self.publish("", ballast, *["x" * (1 << 19)] * BALLAST)
        orders = [str(order) for order in range(ORDERS)]
        self.cli(f"publish --queue {PLACED}", "\n".join(orders))

        stop_workers = self.start_workers()
        eventually("an order is shipped", lambda: self.counts(SHIPPED)["ready"] > 0)
        self.assertEqual(self.cli("backup --data FILE")["warnings"], [])
        stop_workers()
        for queue in (PLACED, BILLED, SHIPPED, "b-ballast", "d-ballast"):
            self.channel.queue_delete(queue)
            self.declare(queue, **(DEDUPLICATING if queue == BILLED else {}))
        self.cli("restore --data FILE")
        self.assertGreater(self.counts(PLACED)["ready"], 0, "the backup came after the last order")

        self.start_workers()
        missing = set(orders)
        deliveries = self.channel.consume(SHIPPED, auto_ack=True, inactivity_timeout=TIMEOUT_SECONDS)
        for method, _, body in deliveries:
            self.assertIsNotNone(method, f"{len(missing)} orders were never shipped")
            missing.discard(body.decode().strip())
            if not missing:
                break
