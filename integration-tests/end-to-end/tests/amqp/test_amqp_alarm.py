"""AMQP publishers during a memory alarm."""

from concurrent.futures import ThreadPoolExecutor

import pika
from harness import TIMEOUT_SECONDS, eventually
from pika.adapters.blocking_connection import BlockingChannel

from tests.mqtt.test_mqtt_faults import LOGIN, Standalone


class MemoryAlarm(Standalone):
    def test_blocked_amqp_publishers_do_not_keep_the_memory_alarm_on(self) -> None:
        """Together they send more than the memory limit."""
        url = f"amqp://{':'.join(LOGIN)}@{self.ports['amqp']}/%2F?heartbeat=0"
        channels = [pika.BlockingConnection(pika.URLParameters(url)).channel() for _ in range(120)]
        channels[0].queue_declare("last", durable=True)
        ballast = self.fill_memory()

        def publish(channel: BlockingChannel) -> None:
            for _ in range(10):
                channel.basic_publish("amq.fanout", "", bytes(100_000))
            channel.confirm_delivery()
            channel.basic_publish("", "last", b"", mandatory=True)
            channel.connection.close()

        def blocked() -> int:
            return sum(it["state"] == "blocked" for it in self.http.get("/api/connections").json)

        threads = ThreadPoolExecutor(len(channels))
        self.addCleanup(threads.shutdown, wait=False)
        publishers = [threads.submit(publish, channel) for channel in channels]
        eventually("all publishers are blocked", lambda: blocked() == len(channels))
        for host in ballast:
            self.delete_vhost(host)
        for publisher in publishers:
            publisher.result(TIMEOUT_SECONDS)


class UnfinishedUploads(Standalone):
    frame_timeout = "3s"

    def test_they_block_another_virtual_host_only_for_the_frame_timeout(self) -> None:
        client = self.mqtt("other")
        self.fill_memory()
        self.assertTrue(client.publish("news", "passes"))
