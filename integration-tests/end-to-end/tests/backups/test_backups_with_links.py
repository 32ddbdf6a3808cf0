"""Backups that are taken while a link moves messages between the saved queues."""

import pika
from harness import TIMEOUT_SECONDS, Cluster, ClusterTest, eventually

JOBS = 3_000
BALLAST = 40


class BusyLinks(ClusterTest):
    def open_channel(self, vhost):
        parameters = pika.URLParameters(self.cluster.broker(1).amqp_url)
        parameters.virtual_host, parameters.heartbeat = vhost, 0
        connection = pika.BlockingConnection(parameters)
        self.addCleanup(lambda: connection.is_open and connection.close())
        return connection.channel()

    def fill(self, vhost, queue, bodies, **arguments):
        self.assertIn(self.http.put(f"/api/vhosts/{vhost}", {}).status, (201, 204))
        channel = self.open_channel(vhost)
        channel.queue_declare(queue, durable=True, arguments=arguments)
        channel.tx_select()
        for body in bodies:
            channel.basic_publish("", queue, body)
            if len(body) > 100:
                channel.tx_commit()
        channel.tx_commit()
        channel.connection.close()

    def depth(self, vhost, queue):
        channel = self.open_channel(vhost)
        count = channel.queue_declare(queue, passive=True).method.message_count
        channel.connection.close()
        return count

    def back_up_and_restore(self, source, target, **source_arguments):
        """The target is saved first, and the source only after a queue of large messages."""
        self.addCleanup(self.delete_hosts, source, target)
        self.fill(target, "a-target", [])
        self.fill(target, "b-ballast", [bytes(1 << 20)] * BALLAST)
        self.fill(source, "c-source", [str(job) for job in range(JOBS)], **source_arguments)
        shovel = {
            "src-uri": f"amqp:///{source}",
            "src-queue": "c-source",
            "src-prefetch-count": 1,
            "dest-uri": f"amqp:///{target}",
            "dest-queue": "a-target",
        }
        if source_arguments:
            shovel["src-consumer-args"] = {"x-stream-offset": "first"}
        self.expect(201, self.http.put(f"/api/parameters/shovel/{target}/move", {"value": shovel}))
        eventually("the shovel runs", lambda: self.depth(target, "a-target") > 0)
        backup = str(self.cluster.path / self._testMethodName)
        self.cluster.cli("backup", "--all", backup)
        self.delete_hosts(source, target)
        self.cluster.cli("restore", "--all", backup)

        missing = {str(job).encode() for job in range(JOBS)}
        channel = self.open_channel(target)
        deliveries = channel.consume("a-target", auto_ack=True, inactivity_timeout=TIMEOUT_SECONDS)
        while missing:
            method, _, body = next(deliveries)
            self.assertIsNotNone(method, f"{len(missing)} jobs are missing")
            missing.discard(body)

    def delete_hosts(self, *names):
        for name in set(names):
            self.expect(204, self.http.delete(f"/api/vhosts/{name}"))

    def test_a_shovel_from_a_stream_skips_nothing_in_the_same_cluster(self):
        self.back_up_and_restore("shop", "shop", **{"x-queue-type": "stream"})

    def test_a_shovel_from_a_stream_of_a_later_virtual_host_skips_nothing(self):
        self.back_up_and_restore("orders", "billing", **{"x-queue-type": "stream"})

    def test_a_message_that_moves_to_an_earlier_virtual_host_is_saved(self):
        self.back_up_and_restore("web", "archive")

    def test_links_from_an_exchange_keep_their_backlogs_in_a_new_cluster(self):
        self.cluster = Cluster(brokers=1)
        self.addCleanup(self.cluster.close)
        self.http = self.cluster.broker(1).http
        targets = "shovelled", "federated"
        self.fill("source", "unused", [])
        for queue in targets:
            self.fill("target", queue, [])
        source, target = self.open_channel("source"), self.open_channel("target")
        for channel in source, target:
            channel.exchange_declare("events", "fanout", durable=True)
        target.queue_bind("federated", "events")
        shovel = {"src-uri": "amqp:///source", "src-exchange": "events"}
        shovel |= {"dest-uri": "amqp:///target", "dest-queue": "shovelled"}
        policy = {"pattern": "^events$", "definition": {"federation-upstream": "up"}}
        for path, body in [
            ("parameters/shovel/target/move", {"value": shovel}),
            ("parameters/federation-upstream/target/up", {"value": {"uri": "amqp:///source"}}),
            ("policies/target/federate", policy),
        ]:
            self.expect(201, self.http.put(f"/api/{path}", body))

        def backlogs():
            names = [queue["name"] for queue in self.http.get("/api/queues/source").json]
            return [name for name in names if " -> " in name]

        def both_receive():
            source.basic_publish("events", "", "probe")
            return all(self.depth("target", queue) for queue in targets)

        def set_paused(command):
            for name in backlogs():
                self.cluster.cli("queue", command, name, "--vhost", "source")

        eventually("both links run", both_receive)
        set_paused("pause")
        source.confirm_delivery()
        source.basic_publish("events", "", "waiting")
        backup = str(self.cluster.path / "all")
        self.cluster.cli("backup", "--all", backup)

        self.cluster = Cluster(brokers=1)
        self.addCleanup(self.cluster.close)
        self.http = self.cluster.broker(1).http
        self.cluster.cli("restore", "--all", backup, "--replace")
        set_paused("resume")
        for queue in targets:
            channel = self.open_channel("target")
            for method, _, body in channel.consume(queue, inactivity_timeout=TIMEOUT_SECONDS):
                self.assertIsNotNone(method, f"{queue} lacks the backlog")
                if body == b"waiting":
                    break
        self.assertEqual(len(backlogs()), 2)
