"""A publisher and a consumer on a third-party AMQP library, with no reconnect logic.

usage: test_failover.py pika|py-amqp HOST:PORT USER PASSWORD QUEUE

src/amqp/third_party.rs starts this script, fails the queue's leader and writes commands to stdin:

    progress   wait until 100 more messages are confirmed and received
    finish     stop publishing, check that every message arrived and was acked, and exit

Each command is answered with one line of JSON. The script exits with 1 on any exception, and when a
message is lost, duplicated or out of order.
"""

import json
import os
import sys
import threading
import time
import traceback

PREFETCH = 50
# The consumer acks in groups, so that it holds unacked messages when the leader fails.
ACK_EVERY = 10
PROGRESS_MESSAGES = 100
PUBLISH_PAUSE_SECONDS = 0.001
POLL_SECONDS = 0.05
HEARTBEAT_SECONDS = 10
TIMEOUT_SECONDS = 60


class Pika:
    def __init__(self, address, user, password, queue):
        import pika

        url = f"amqp://{user}:{password}@{address}/%2f?heartbeat={HEARTBEAT_SECONDS}"
        self.connection = pika.BlockingConnection(pika.URLParameters(url))
        self.channel = self.connection.channel()
        self.channel.confirm_delivery()
        self.properties = pika.BasicProperties(delivery_mode=2)
        self.queue = queue

    def declare(self):
        return self.channel.queue_declare(self.queue, durable=True).method.message_count

    def publish(self, body):
        self.channel.basic_publish("", self.queue, body, self.properties, mandatory=True)

    def consume(self, handle):
        self.channel.basic_qos(prefetch_count=PREFETCH)
        self.channel.basic_consume(
            self.queue, lambda _channel, method, _props, body: handle(method.delivery_tag, body)
        )

    def poll(self):
        self.connection.process_data_events(POLL_SECONDS)


class PyAmqp:
    def __init__(self, address, user, password, queue):
        import amqp

        self.connection = amqp.Connection(address, user, password, confirm_publish=True)
        self.connection.connect()
        self.channel = self.connection.channel()
        self.message = amqp.Message
        self.queue = queue

    def declare(self):
        return self.channel.queue_declare(self.queue, durable=True, auto_delete=False).message_count

    def publish(self, body):
        self.channel.basic_publish(self.message(body, delivery_mode=2), routing_key=self.queue)

    def consume(self, handle):
        self.channel.basic_qos(0, PREFETCH, False)
        self.channel.basic_consume(
            self.queue, callback=lambda message: handle(message.delivery_tag, message.body)
        )

    def poll(self):
        try:
            self.connection.drain_events(timeout=POLL_SECONDS)
        except TimeoutError:
            pass


class Flow:
    """Counts events and remembers the longest gap between two of them."""

    def __init__(self):
        self.lock = threading.Lock()
        self.count = 0
        self.last = time.monotonic()
        self.longest = 0.0

    def record(self):
        with self.lock:
            now = time.monotonic()
            self.longest = max(self.longest, now - self.last)
            self.last = now
            self.count += 1

    def take_longest_ms(self):
        with self.lock:
            longest, self.longest = self.longest, 0.0
        return longest * 1000


class Load:
    def __init__(self, connect):
        self.connect = connect
        self.confirms = Flow()
        self.deliveries = Flow()
        self.stop_publisher = threading.Event()
        self.stop_consumer = threading.Event()
        self.check_queue_is_empty()
        self.consumer = start_thread(self.consume)
        self.publisher = start_thread(self.publish)

    def publish(self):
        client = self.connect()
        while not self.stop_publisher.wait(PUBLISH_PAUSE_SECONDS):
            client.publish(str(self.confirms.count).encode())
            self.confirms.record()
        client.connection.close()

    def consume(self):
        client = self.connect()

        def handle(tag, body):
            expected = self.deliveries.count
            assert int(body) == expected, f"expected message {expected}, got {int(body)}"
            self.deliveries.record()
            if self.deliveries.count % ACK_EVERY == 0:
                client.channel.basic_ack(tag, multiple=True)

        client.consume(handle)
        while not self.stop_consumer.is_set():
            client.poll()
        if self.deliveries.count % ACK_EVERY != 0:
            # Delivery tags count from 1, so the last tag is the number of deliveries.
            client.channel.basic_ack(self.deliveries.count, multiple=True)
        client.connection.close()

    def progress(self):
        target = self.confirms.count + PROGRESS_MESSAGES
        wait_for(lambda: min(self.confirms.count, self.deliveries.count) >= target, "progress")

    def finish(self):
        self.stop_publisher.set()
        self.publisher.join()
        wait_for(lambda: self.deliveries.count == self.confirms.count, "the last message")
        self.stop_consumer.set()
        self.consumer.join()
        self.check_queue_is_empty()

    def check_queue_is_empty(self):
        client = self.connect()
        remaining = client.declare()
        assert remaining == 0, f"the queue holds {remaining} messages"
        client.connection.close()

    def report(self):
        report = {
            "confirmed": self.confirms.count,
            "received": self.deliveries.count,
            "confirm_gap_ms": self.confirms.take_longest_ms(),
            "delivery_gap_ms": self.deliveries.take_longest_ms(),
        }
        print(json.dumps(report), flush=True)


def start_thread(work):
    def run():
        try:
            work()
        except Exception:  # noqa: BLE001 (the thread's last-resort handler)
            traceback.print_exc()
            # The main thread may be blocked on stdin.
            os._exit(1)

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    return thread


def wait_for(condition, what):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"waited {TIMEOUT_SECONDS} s for {what}"
        time.sleep(0.005)


def main():
    library = {"pika": Pika, "py-amqp": PyAmqp}[sys.argv[1]]
    load = Load(lambda: library(*sys.argv[2:]))
    for line in sys.stdin:
        command = line.strip()
        {"progress": load.progress, "finish": load.finish}[command]()
        load.report()
        if command == "finish":
            return


if __name__ == "__main__":
    main()
