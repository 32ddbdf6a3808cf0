"""Commands that select or replace something do what they report, and report what they leave out."""

import json
import subprocess
from contextlib import closing

import pika
from harness import TIMEOUT_SECONDS, ClusterTest, binary


class Reports(ClusterTest):
    def run_command(self, *words, code=0):
        """Returns the output and the warnings."""
        done = subprocess.run(
            [binary(), *words, "--connect", self.cluster.broker(1).address],
            cwd=self.cluster.path,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )
        self.assertEqual(done.returncode, code, done.stderr)
        return done.stdout + done.stderr

    def connect(self):
        return closing(pika.BlockingConnection(pika.URLParameters(self.cluster.broker(1).amqp_url)))

    def lines(self, file):
        return [json.loads(line) for line in (self.cluster.path / file).read_text().splitlines()]

    def test_the_saved_file_holds_exactly_the_removed_messages(self):
        for queue, held in (("idle", 0), ("busy", 3)):
            self.run_command("queue", "declare", queue)
            self.run_command("publish", "--queue", queue, *(f"m{n}" for n in range(200)))
            with self.connect() as connection:
                channel = connection.channel()
                for _ in range(held):
                    channel.basic_get(queue)
                self.run_command("queue", "remove", queue, "--body=m", "--save", queue, "--yes")
            saved = [line["body"] for line in self.lines(queue) if "body" in line]
            self.assertEqual(saved, [f"m{n}" for n in range(held, 200)])

    def test_an_edited_header_is_published_and_the_rest_is_kept(self):
        sent = pika.BasicProperties(
            message_id="m1", type="paid", headers={"currency": "EURO", "amount": -5}
        )
        with self.connect() as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.queue_declare("edits", durable=True)
            channel.basic_publish("", "edits", b"x", sent)
            self.run_command("queue", "remove", "edits", "--max=1", "--save=edits", "--yes")
            file = self.cluster.path / "edits"
            file.write_text(file.read_text().replace('"EURO"', '"EUR"'))
            self.run_command("publish", "--queue=edits", "--from-export=edits")
            _, received, _ = channel.basic_get("edits", auto_ack=True)
        sent.headers["currency"] = "EUR"
        self.assertEqual(vars(received), vars(sent))

    def test_a_policy_names_what_it_displaces_and_what_outranks_it(self):
        self.run_command("queue", "declare", "rank")
        self.run_command("policy", "set", "m", "rank", "--max-length=9")
        limit = ("policy", "set", "b", "rank", "--delivery-limit=5")
        self.assertIn("displaces policy m", self.run_command(*limit))
        self.assertIn("policy m outranks it", self.run_command(*limit, "--priority=-1"))

    def test_a_policy_for_a_partitioned_stream_spares_similar_names(self):
        self.run_command("stream", "declare", "logs", "--partitions=2")
        self.run_command("stream", "declare", "logs-2024")
        self.run_command("policy", "set", "keep", "logs", "--max-age=1h")
        queues = self.expect(200, self.http.get("/api/queues/%2F"))
        kept = [queue["name"] for queue in queues if queue.get("policy") == "keep"]
        self.assertEqual(kept, ["logs-0", "logs-1"])

    def test_a_backup_and_a_restore_leave_no_partition_out(self):
        self.run_command("stream", "declare", "bills", "--partitions=3")
        self.run_command("publish", "--queue=bills-2", "last")
        misspelled = self.run_command("backup", "--data", "typo", "--queue=bils", code=2)
        self.assertIn("matches --queue bils", misspelled)
        self.run_command("backup", "--data", "bills", "--queue=bills")
        restore = ("restore", "--data", "bills", "--queue=bills")
        self.run_command("stream", "delete", "bills")
        self.run_command("stream", "declare", "bills", "--partitions=2")
        self.assertIn("the backup has bills-2", self.run_command(*restore, code=2))
        self.run_command("stream", "delete", "bills")
        self.run_command("stream", "declare", "bills", "--partitions=3")
        self.run_command(*restore)
        self.assertIn("last", self.run_command("queue", "browse", "bills-2"))
