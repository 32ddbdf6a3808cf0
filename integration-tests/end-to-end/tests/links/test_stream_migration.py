"""Follows "A move without downtime" in docs/start/migrating.md, with a queue and a super stream under
load. The source is a second cluster, and with RABBITMQ_PREFIX also a real RabbitMQ."""

import asyncio
import itertools
import json
import os
import re
import signal
import subprocess
import threading
import unittest
from contextlib import closing
from pathlib import Path
from urllib.parse import urlsplit

import pika
import rstream
from harness import TIMEOUT_SECONDS, Cluster, ClusterTest, binary, eventually, rabbitmq, stop

from tests.links.test_migration_guide import DEFINITIONS, GUIDE, PASSWORD

PARTITIONS = ["invoices-0", "invoices-1", "invoices-2"]
STREAM = {"vhost": "shop", "durable": True, "arguments": {"x-queue-type": "stream"}}
SHOP = {
    **DEFINITIONS,
    "queues": [
        {"name": "jobs", "vhost": "shop", "durable": True, "arguments": {}},
        *({"name": name, **STREAM} for name in [*PARTITIONS, "audit"]),
    ],
    "exchanges": [
        {
            "name": "invoices",
            "vhost": "shop",
            "type": "direct",
            "durable": True,
            "arguments": {"x-super-stream": True},
        }
    ],
    "bindings": [
        {
            "source": "invoices",
            "vhost": "shop",
            "destination": name,
            "destination_type": "queue",
            "routing_key": str(index),
            "arguments": {"x-stream-partition-order": index},
        }
        for index, name in enumerate(PARTITIONS)
    ],
}


def invoice(number):
    properties = rstream.Properties(
        subject="invoice.paid", to="ledger", message_id=number, creation_time=1_700_000_000_123
    )
    message = rstream.AMQPMessage(
        body=b"%d" % number,
        properties=properties,
        application_properties={"region": "eu" if number % 2 else "us"},
    )
    message.publishing_id = number
    return message


class Side:
    """The clients of one broker."""

    def __init__(self, amqp_port, stream_port):
        self.amqp_port = amqp_port
        self.login = {
            "host": "127.0.0.1",
            "port": stream_port,
            "vhost": "shop",
            "username": "admin",
            "password": PASSWORD,
        }

    @staticmethod
    def of(cluster):
        broker = cluster.broker(1)
        return Side(urlsplit(broker.amqp_url).port, urlsplit(broker.stream_url).port)

    def connect(self):
        url = f"amqp://admin:{PASSWORD}@127.0.0.1:{self.amqp_port}/shop"
        return closing(pika.BlockingConnection(pika.URLParameters(url)))

    def declare(self, stream, arguments=None):
        arguments = {"x-queue-type": "stream", **(arguments or {})}
        with self.connect() as connection:
            connection.channel().queue_declare(stream, durable=True, arguments=arguments)

    def append(self, stream, bodies):
        with self.connect() as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            for body in bodies:
                channel.basic_publish("", stream, body)

    async def publish(self, numbers):
        """Publishes each number as a job and as an invoice, and returns the last one."""
        with self.connect() as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            async with rstream.Producer(**self.login) as producer:
                for number in numbers:
                    channel.basic_publish("", "jobs", b"%d" % number)
                    partition = PARTITIONS[number % len(PARTITIONS)]
                    await producer.send_wait(partition, invoice(number), publisher_name="invoicer")
        return number

    async def read(self, partition, count, offset=0, **options):
        """The offsets and the bytes of `count` messages."""
        arrivals = asyncio.Queue()
        start = rstream.ConsumerOffsetSpecification(rstream.OffsetType.OFFSET, offset)
        async with rstream.Consumer(**self.login) as consumer:
            await consumer.subscribe(
                partition,
                lambda message, context: arrivals.put_nowait((context.offset, message)),
                offset_specification=start,
                **options,
            )
            return [await asyncio.wait_for(arrivals.get(), TIMEOUT_SECONDS) for _ in range(count)]

    async def bill(self, partition, count):
        """Continues after the group's stored offset, and returns the next `count` numbers."""
        async with rstream.Consumer(**self.login) as consumer:

            async def stored():
                try:
                    return await consumer.query_offset(partition, "billing")
                except rstream.OffsetNotFound:
                    return -1

            messages = await self.read(partition, count, await stored() + 1)
            await consumer.store_offset(partition, "billing", messages[-1][0])
            async with asyncio.timeout(TIMEOUT_SECONDS):
                while await stored() != messages[-1][0]:
                    await asyncio.sleep(0.05)
        return [int(rstream.amqp_decoder(message).body) for _, message in messages]

    def audit_entry(self):
        with self.connect() as connection:
            channel = connection.channel()
            channel.basic_qos(prefetch_count=1)
            arguments = {"x-stream-offset": "first"}
            entries = channel.consume("audit", arguments=arguments, inactivity_timeout=TIMEOUT_SECONDS)
            method, properties, body = next(entries)
        for name in ("x-source-offset", "x-source-copy"):
            properties.headers.pop(name, None)
        return method.exchange, method.routing_key, vars(properties), body


class FromBellwether(ClusterTest):
    def start_source(self):
        """Returns the source, and a prelude and variables that give the shell RabbitMQ's tools."""
        source = Cluster(1)
        self.addCleanup(source.close)
        self.expect(204, source.broker(1).http.post("/api/definitions", SHOP))
        exported = source.broker(1).http.as_user("admin", PASSWORD).get("/api/definitions")
        (self.cluster.path / "exported.json").write_bytes(exported.body)
        tools = 'rabbitmqctl() { cp exported.json "$2"; }\nrabbitmq-streams() { echo billing; }\n'
        return Side.of(source), tools, {"PATH": os.environ["PATH"]}

    def setUp(self):
        self.old, self.tools, self.environment = self.start_source()
        self.new = Side.of(self.cluster)
        self.environment = {
            **self.environment,
            "PATH": f"{Path(binary()).parent}:{self.environment['PATH']}",
            "BELLWETHER_CONNECT": self.cluster.broker(1).address,
            "BELLWETHER_FROM_STREAM_PORT": str(self.old.login["port"]),
        }

    def start(self, script):
        process = subprocess.Popen(
            ["bash", "-e", "-c", self.tools + script],
            cwd=self.cluster.path,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        self.addCleanup(lambda: process.returncode is None and stop(process))
        return process

    def finish(self, process, code=0):
        output, _ = process.communicate(timeout=TIMEOUT_SECONDS)
        self.assertEqual(process.returncode, code, output)
        return output

    def copies(self):
        """A stream's own count would include the placeholders of stored offsets."""
        flags = ("--vhost", "shop", "--from", "first", "--json")
        return sum(len(self.cluster.cli("stream", "read", name, *flags).splitlines()) for name in PARTITIONS)

    def test_the_group_continues_at_its_offsets_and_nothing_is_lost(self):
        old, new = self.old, self.new
        text = GUIDE.read_text().replace("rabbit-1", f"127.0.0.1:{old.amqp_port}")
        blocks = re.findall(r"```sh\n(.*?)\s*```", text.replace("=...", f"={PASSWORD}"), re.DOTALL)
        copy, check, list_names, streams, follow, finish = (block.strip() for block in blocks[:6])
        passwords = check.splitlines()[0] + "\n"
        self.write_audit_entry()
        asyncio.run(old.publish(range(1, 31)))
        billed = [asyncio.run(old.bill(name, 4)) for name in PARTITIONS]

        self.finish(self.start(copy))
        self.assertIn("stored offsets", self.finish(self.start(check)))
        self.assertIn("is 3 in Bellwether.", self.finish(self.start(passwords + streams)))
        # This group stays at the source until the end, so its offsets are carried over again.
        finish += " --stored-offset billing"
        following = self.start(f"{passwords}exec {follow}")
        has_stopped, published = threading.Event(), []
        numbers = itertools.takewhile(
            lambda number: number < 99 or not has_stopped.is_set(), itertools.count(31)
        )
        load = threading.Thread(target=lambda: published.append(asyncio.run(old.publish(numbers))))
        load.start()
        try:
            # RabbitMQ's stored offsets take up offsets, so the two sides differ from here on.
            for name, numbers_billed in zip(PARTITIONS, billed, strict=True):
                numbers_billed += asyncio.run(old.bill(name, 12))
            eventually("the copy follows the load", lambda: self.copies() > 100)
            following.send_signal(signal.SIGINT)
            self.finish(following)
        finally:
            has_stopped.set()
            load.join()
        (last,) = published

        self.assertIn("billing", self.finish(self.start(list_names)))
        self.assertIn("typo", self.finish(self.start(f"{passwords}{finish} --publisher typo"), 1))
        self.finish(self.start(passwords + finish))
        self.assertEqual(self.copies(), last)
        self.check_copies_are_unchanged()

        # The publisher repeats its last three invoices. Then a forgotten one turns up at the source.
        asyncio.run(new.publish(range(last - 2, last + 4)))
        asyncio.run(old.publish([last + 4]))
        self.finish(self.start(passwords + finish))
        self.assertEqual(self.copies(), last + 4)
        for index, name in enumerate(PARTITIONS):
            expected = [number for number in range(1, last + 5) if number % 3 == index]
            rest = asyncio.run(new.bill(name, len(expected) - len(billed[index])))
            self.assertEqual(billed[index] + rest, expected)
        jobs = self.cluster.cli("consume", "jobs", "--vhost", "shop", "--count", str(last + 7))
        self.assertEqual(set(map(int, jobs.split())), set(range(1, last + 5)))

    def migrate(self, *flags, code=0):
        return self.finish(self.start_migration(*flags), code)

    def start_migration(self, *flags):
        source = f"amqp://admin@127.0.0.1:{self.old.amqp_port}/shop"
        passwords = f"export BELLWETHER_FROM_PASSWORD={PASSWORD} BELLWETHER_PASSWORD={PASSWORD}\n"
        command = f"bellwether migrate --from {source} --vhost shop --user admin {' '.join(flags)}"
        return self.start(passwords + command)

    def declare_on_both_sides(self, stream, target_arguments):
        self.expect(204, self.cluster.broker(1).http.post("/api/definitions", SHOP))
        self.old.declare(stream)
        self.new.declare(stream, target_arguments)

    def test_a_source_that_was_declared_again_is_not_continued(self):
        self.declare_on_both_sides("again", {})
        self.old.append("again", [b"old %d" % number for number in range(3)])
        self.migrate("--queue again")
        with self.old.connect() as connection:
            connection.channel().queue_delete("again")
        self.old.declare("again")
        over_amqp = "--queue again --from-stream-port 0"
        self.old.append("again", [b"new %d" % number for number in range(5)])
        for arguments in ("--queue again", over_amqp):
            self.assertIn("is not the one that was copied", self.migrate(arguments, code=1))

    def test_a_stored_offset_does_not_skip_what_the_target_has_removed(self):
        self.declare_on_both_sides("small", {"x-max-length-bytes": 100_000})
        self.old.append("small", [b"%d" % number for number in range(2)])
        asyncio.run(self.old.bill("small", 1))
        self.old.append("small", [b"x" * 100_000] * 60)
        self.migrate("--queue small")
        describe = ("stream", "describe", "small", "--vhost", "shop", "--json")
        eventually("retention", lambda: json.loads(self.cluster.cli(*describe))["messages"] < 60)
        output = self.migrate("--queue small --stored-offset billing", code=1)
        self.assertIn("its retention has removed the oldest", output)
        self.assertIn("messages that its consumer has not read", output)

    def test_copies_keep_their_offsets_after_the_sources_retention(self):
        self.expect(204, self.cluster.broker(1).http.post("/api/definitions", SHOP))
        limits = {"x-max-length-bytes": 1_000_000, "x-stream-max-segment-size-bytes": 200_000}
        self.old.declare("trimmed", limits)
        self.new.declare("trimmed")
        self.old.append("trimmed", [b"%100000d" % number for number in range(60)])
        eventually("retention", lambda: asyncio.run(self.old.read("trimmed", 1))[0][0] > 0)
        # RabbitMQ's own records take up offsets, so a message's offset is not its number.
        originals = asyncio.run(self.old.read("trimmed", 3))
        while int(rstream.amqp_decoder(originals[-1][1]).body) < 59:
            originals = asyncio.run(self.old.read("trimmed", 3, originals[1][0]))
        saved = originals[0][0]
        output = self.migrate(f"--queue trimmed --saved-offset {saved}")
        self.assertIn(f"{saved} at the source, is {saved} in Bellwether.", output)
        self.assertNotIn("has removed the oldest", output)
        self.assertEqual(asyncio.run(self.new.read("trimmed", 3, saved)), originals)

    def test_shifted_offsets_and_repeats_are_reported(self):
        self.declare_on_both_sides("mixed", {})
        self.old.append("mixed", [b"0", b"1"])
        self.assertNotIn("other offsets", self.migrate("--queue mixed"))
        self.new.append("mixed", [b"new"])
        self.old.append("mixed", [b"2", b"3", b"4"])
        output = self.migrate("--queue mixed --saved-offset 3")
        self.assertIn("4 is now 5", output)
        self.assertIn("is 1 in Bellwether; its consumer will repeat 2 messages", output)

    def deliveries(self, stream):
        """The properties and bodies of all messages in Bellwether."""
        with self.new.connect() as connection:
            channel = connection.channel()
            channel.basic_qos(prefetch_count=100)
            for _, properties, body in channel.consume(stream, arguments={"x-stream-offset": "first"}):
                yield properties, body
                if body == b"end":
                    return

    def test_a_copy_that_is_published_again_hides_no_later_message(self):
        for stream, flags in (("retried", ""), ("retried-amqp", "--from-stream-port 0")):
            self.declare_on_both_sides(stream, {})
            self.old.append(stream, [b"0", b"1"])
            asyncio.run(self.old.bill(stream, 1))
            self.old.append(stream, [b"2"])
            self.migrate(f"--queue {stream} {flags}")
            properties, body = next(self.deliveries(stream))
            with self.new.connect() as connection:
                channel = connection.channel()
                channel.confirm_delivery()
                channel.basic_publish("", stream, body, properties)
            self.old.append(stream, [b"3", b"end"])
            self.migrate(f"--queue {stream} {flags}")
            bodies = [body for _, body in self.deliveries(stream)]
            self.assertEqual(bodies, [b"0", b"1", b"2", b"0", b"3", b"end"])

    def migrate_with_a_late_change(self, stream, change, code=0):
        """Migrates the stream, and calls `change` once that is done and a queue is not."""
        with self.old.connect() as source, self.new.connect() as target:
            source.channel().queue_declare("slow", durable=True)
            self.old.append("slow", [b"job"] * 10)
            # The length limit holds this queue up until the stream has changed.
            worker = target.channel()
            worker.queue_declare("slow", durable=True, arguments={"x-max-length": 3})
            worker.basic_qos(prefetch_count=1)
            tags = []
            worker.basic_consume("slow", lambda _, method, *rest: tags.append(method.delivery_tag))
            running = self.start_migration(f"--concurrency 1 --queue {stream} --queue slow")
            for number in range(10):
                eventually("a job arrives", lambda: target.process_data_events(0.01) or tags)
                if number == 0:
                    change()
                worker.basic_ack(tags.pop())
            output = self.finish(running, code)
            for side in (source, target):
                side.channel().queue_delete("slow")
            return output

    def test_a_message_that_reaches_a_finished_stream_is_copied_too(self):
        self.declare_on_both_sides("early", {})
        self.old.append("early", [b"0"])
        self.migrate_with_a_late_change("early", lambda: self.old.append("early", [b"end"]))
        described = self.cluster.cli("stream", "describe", "early", "--vhost", "shop", "--json")
        self.assertEqual(json.loads(described)["messages"], 2)

    def test_a_source_that_is_declared_again_during_a_repeated_run_is_not_continued(self):
        def replace():
            with self.old.connect() as connection:
                connection.channel().queue_delete("repeated")
            self.old.declare("repeated")
            self.old.append("repeated", [b"new 0", b"new 1"])

        self.declare_on_both_sides("repeated", {})
        self.old.append("repeated", [b"old 0"])
        self.migrate("--queue repeated")
        output = self.migrate_with_a_late_change("repeated", replace, code=1)
        self.assertIn("is not the one that was copied", output)

    def write_audit_entry(self):
        """A dead letter, which both brokers give a history."""
        with self.old.connect() as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            expiring = {"x-message-ttl": 0, "x-dead-letter-exchange": ""}
            arguments = {**expiring, "x-dead-letter-routing-key": "audit"}
            channel.queue_declare("expiring", exclusive=True, arguments=arguments)
            properties = pika.BasicProperties(
                content_type="text/plain",
                headers={"attempt": 3, "x-region": "eu"},
                delivery_mode=2,
                message_id="m1",
                timestamp=1_700_000_000,
                type="entry",
                app_id="shop",
            )
            channel.basic_publish("", "expiring", b"late", properties)
            self.old.audit_entry()

    def check_copies_are_unchanged(self):
        def payloads(side, count, **options):
            return [message for _, message in asyncio.run(side.read("invoices-1", count, **options))]

        self.assertEqual(payloads(self.new, 30), payloads(self.old, 30))
        self.assertEqual(self.new.audit_entry(), self.old.audit_entry())
        is_eu = rstream.FilterConfiguration(
            ["eu"], lambda message: message.application_properties[b"region"] == b"eu"
        )
        filtered = payloads(self.new, 3, decoder=rstream.amqp_decoder, filter_input=is_eu)
        self.assertEqual([message.body for message in filtered], [b"1", b"7", b"13"])


@unittest.skipUnless(rabbitmq.PREFIX, "it needs RABBITMQ_PREFIX")
class FromRabbitMq(FromBellwether):
    def start_source(self):
        source = rabbitmq.RabbitMq()
        self.addCleanup(source.close)
        file = self.cluster.path / "shop.json"
        file.write_text(json.dumps(SHOP))
        source.run("rabbitmqctl", "import_definitions", str(file))
        side = Side(source.amqp_port, source.stream_port)

        def is_imported():
            try:
                with side.connect() as connection:
                    return all(connection.channel().queue_declare(it, True) for it in PARTITIONS)
            except pika.exceptions.AMQPError:
                return False

        eventually("the definitions are imported", is_imported)
        return side, "", source.environment

    def test_a_stored_offset_at_the_end_is_only_a_warning(self):
        # RabbitMQ counts a stored offset and never delivers it, just like a stalled replica's tail.
        self.declare_on_both_sides("silent", {})
        self.old.append("silent", [b"0", b"1"])
        asyncio.run(self.old.bill("silent", 1))
        with self.old.connect() as connection:
            declare = connection.channel().queue_declare
            eventually("a count", lambda: declare("silent", passive=True).method.message_count > 2)
        del self.environment["BELLWETHER_FROM_STREAM_PORT"]
        self.assertIn("has not delivered its offsets", self.migrate("--queue silent"))

    def test_a_stored_offset_in_the_place_of_the_last_copy_shows_a_new_source(self):
        self.declare_on_both_sides("offsets", {})
        self.old.append("offsets", [b"old 0", b"old 1"])
        self.migrate("--queue offsets")
        with self.old.connect() as connection:
            connection.channel().queue_delete("offsets")
        self.old.declare("offsets")
        self.old.append("offsets", [b"0"])
        asyncio.run(self.old.bill("offsets", 1))
        self.old.append("offsets", [b"1"])
        self.assertIn("is not the one that was copied", self.migrate("--queue offsets", code=1))
