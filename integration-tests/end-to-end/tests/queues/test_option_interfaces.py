"""Each option of the manual's generated page is set through each interface that has it, and read back
through the others. guarantees/options.rs covers the Rust client."""

import json
import re
from pathlib import Path

import pika
from harness.browser import BrowserTest
from harness.queue_setup import QueueTest

PAGE = Path(__file__).parents[4] / "docs/reference/queue-options.md"

EXCHANGE = {"dead-letter-exchange": "amq.topic"}
DELAY = {"delayed-retry-type": "all", "delayed-retry-min": 5000}
BACKOFF = {"delayed-retry-min": 5000, "delayed-retry-factor": 1.5}
KEYS = {"message-deduplication": True}

# For each key: the options to set, which include those that it depends on, and the same as flags.
SAMPLES = {
    "single-active-consumer": ({"single-active-consumer": True}, "--single-active-consumer"),
    "group-by": ({"group-by": "routing-key"}, "--group-by=routing-key"),
    "max-priority": ({"max-priority": 5}, "--max-priority=5"),
    "message-ttl": ({"message-ttl": 60000}, "--message-ttl=1m"),
    "expires": ({"expires": 3600000}, "--expires=1h"),
    "max-length": ({"max-length": 7}, "--max-length=7"),
    "max-length-bytes": ({"max-length-bytes": 1024}, "--max-bytes=1KiB"),
    "overflow": ({"overflow": "reject-publish", "max-length": 7}, "--overflow=reject-publish --max-length=7"),
    "delivery-limit": ({"delivery-limit": 3}, "--delivery-limit=3"),
    "dead-letter-exchange": (EXCHANGE, "--dead-letter-exchange=amq.topic"),
    "dead-letter-routing-key": (
        {**EXCHANGE, "dead-letter-routing-key": "k"},
        "--dead-letter-exchange=amq.topic --dead-letter-routing-key=k",
    ),
    "dead-letter-strategy": (
        {**EXCHANGE, "dead-letter-strategy": "at-least-once"},
        "--dead-letter-exchange=amq.topic --option=dead-letter-strategy=at-least-once",
    ),
    "consumer-timeout": ({"consumer-timeout": 60000}, "--consumer-timeout=1m"),
    "delayed-retry-type": (DELAY, "--option=delayed-retry-type=all --option=delayed-retry-min=5000"),
    "delayed-retry-min": ({**BACKOFF, "delayed-retry-factor": 2}, "--retry-delay=5s"),
    "delayed-retry-max": ({**BACKOFF, "delayed-retry-max": 9000}, "--retry-delay=5s --retry-factor=1.5 --retry-delay-max=9s"),
    "delayed-retry-factor": (BACKOFF, "--retry-delay=5s --retry-factor=1.5"),
    "delayed-retry-jitter": ({**BACKOFF, "delayed-retry-jitter": 0.5}, "--retry-delay=5s --retry-factor=1.5 --retry-jitter=0.5"),
    "ignore-priorities": ({"ignore-priorities": True}, "--option=ignore-priorities=true"),
    "message-deduplication": (KEYS, "--deduplicate-by=header"),
    "deduplicate-by": ({**KEYS, "deduplicate-by": "message-id"}, "--deduplicate-by=message-id"),
    "deduplication-header": ({**KEYS, "deduplication-header": "id"}, "--deduplicate-by=header:id"),
    "cache-ttl": ({**KEYS, "cache-ttl": 60000}, "--deduplicate-by=header --cache-ttl=1m"),
    "cache-size": ({**KEYS, "cache-ttl": 60000, "cache-size": 9}, "--deduplicate-by=header --cache-ttl=1m --cache-size=9"),
}
# These choose what is declared, or concern streams and links, and have tests of their own.
ELSEWHERE = re.compile("queue-type|quorum-initial-group-size|max-age|federation-.*")
# A native queue always behaves so.
NOT_NATIVE = ("dead-letter-strategy", "ignore-priorities")


def options_set_by(way):
    table = PAGE.read_text().partition("\n## ")[0]
    rows = [[cell.strip(" `") for cell in line.split("|")] for line in table.splitlines() if line.startswith("| `")]
    keys = [row[1] for row in rows if way in row[4] and not ELSEWHERE.fullmatch(row[1])]
    assert len(keys) > 10, keys
    return [(key, *SAMPLES[key]) for key in keys]


def arguments(options):
    return {"x-queue-type": "quorum", **{f"x-{key}": value for key, value in options.items()}}


class OptionTest(QueueTest):
    def put_queue(self, queue, options):
        self.expect(201, self.http.put(f"/api/queues/%2F/{queue}", {"durable": True, "arguments": arguments(options)}))

    def check(self, queue, options, origin=None):
        described = json.loads(self.cluster.cli("queue", "describe", queue, "--json"))
        shown = self.expect(200, self.http.get(f"/api/queues/%2F/{queue}"))
        for found in (described, shown):
            self.assertEqual({key: found["effective_options"].get(key) for key in options}, options, queue)
            self.assertEqual({found["option_origins"].get(key) for key in options}, {origin}, queue)
            self.assertEqual([one for one in found["ignored"] if one["name"].split()[-1] in options], [], queue)


class Interfaces(OptionTest):
    def test_declarations(self):
        with pika.BlockingConnection(pika.URLParameters(self.cluster.broker(1).amqp_url)) as connection:
            channel = connection.channel()
            for key, options, flags in options_set_by("declaration"):
                # Pika cannot send a fraction.
                sent = {name: str(it) if isinstance(it, float) else it for name, it in arguments(options).items()}
                channel.queue_declare(f"amqp.{key}", durable=True, arguments=sent)
                self.check(f"amqp.{key}", options)
                self.put_queue(f"http.{key}", options)
                self.check(f"http.{key}", options)
                if key not in NOT_NATIVE:
                    for _ in range(2):
                        self.cluster.cli("queue", "declare", f"cli.{key}", *flags.split())
                    self.check(f"cli.{key}", options)
                    channel.queue_declare(f"cli.{key}", durable=True, arguments=sent)

    def test_policies(self):
        for key, options, flags in options_set_by("policy"):
            queue, path = f"policy-{key}", f"/api/policies/%2F/{key}"
            self.put_queue(queue, {})
            self.expect(201, self.http.put(path, {"pattern": f"^{queue}$", "definition": options}))
            self.check(queue, options, "policy")
            self.cluster.cli("policy", "set", key, queue, *flags.split())
            self.check(queue, options, "policy")
            read = self.expect(200, self.http.get(path))
            self.expect(204, self.http.put(path, {name: read[name] for name in ("pattern", "apply-to", "definition")}))
            self.assertEqual(self.expect(200, self.http.get(path)), read)

    def test_updates(self):
        for key, options, flags in options_set_by("update"):
            fixed = {name: it for name, it in options.items() if name in KEYS}
            changed = {name: it for name, it in options.items() if name not in KEYS}
            declared = ["--deduplicate-by=header"] if fixed else []
            for queue in (f"by-http.{key}", f"by-cli.{key}"):
                if key in NOT_NATIVE or queue.startswith("by-cli"):
                    self.put_queue(queue, fixed)
                else:
                    self.cluster.cli("queue", "declare", queue, *declared)
            path = f"/api/bellwether/queues/%2F/by-http.{key}/options"
            self.expect(200, self.http.post(path, {"options": changed, "force": True}))
            self.check(f"by-http.{key}", options)
            read = self.expect(200, self.http.get(path))["options"]
            self.assertEqual(self.expect(200, self.http.post(path, {"options": read}))["changes"], [])
            update = [flag for flag in flags.split() if flag not in declared]
            self.cluster.cli("queue", "update", f"by-cli.{key}", "--yes", *update)
            self.check(f"by-cli.{key}", options)

    def test_a_backup_and_an_export_keep_a_native_queue(self):
        self.expect(201, self.http.put("/api/vhosts/saved"))
        flags = ("--consumer-timeout=1m", "--retry-delay=5s", "--dead-letter-exchange=amq.topic", "--vhost=saved")
        self.cluster.cli("queue", "declare", "jobs", *flags)

        def described():
            found = json.loads(self.cluster.cli("queue", "describe", "jobs", "--json", "--vhost=saved"))
            return {key: found[key] for key in ("native", "delivery_limit", "retries", "effective_options")}

        before, backup = described(), self.cluster.path / "saved.json"
        self.cluster.cli("backup", str(backup), "--vhost=saved")
        export = self.expect(200, self.http.get("/api/definitions/saved"))
        for restore in (
            lambda: self.cluster.cli("restore", str(backup), "--vhost=saved"),
            lambda: self.assertLess(self.http.post("/api/definitions/saved", export).status, 300),
        ):
            self.cluster.cli("queue", "delete", "jobs", "--vhost=saved")
            restore()
            self.assertEqual(described(), before)


# Enters each option into its field. One without a field becomes a line of the other arguments or keys.
FILL = """
const [options, prefix] = arguments, form = document.querySelector("dialog form"), lines = [];
for (const [key, value] of Object.entries(options)) {
  const field = key !== "deduplicate-by" && form.querySelector(`[name=${key}]`);
  if (field) field.value = value;
  else lines.push(`${prefix}${key} = ${JSON.stringify(value)}`);
}
const other = form.querySelector("[name=arguments], [name=other]");
if (other) other.value = lines.join("\\n");
else if (lines.length > 0) throw new Error(`no field for ${lines}`);
"""


# These conflict with another option.
ALONE = ("single-active-consumer", "group-by", "max-priority", "deduplicate-by", "delayed-retry-type")


def combined(way):
    """The samples in as few dialogs as possible, by name."""
    dialogs = {}
    for key, options, _ in options_set_by(way):
        dialogs.setdefault(key if key in ALONE else "others", {}).update(options)
    return dialogs.items()


class WebUi(BrowserTest, OptionTest):
    def save(self, options, prefix=""):
        self.browser.see("dialog form")
        self.browser.run(FILL, options, prefix)
        self.browser.submit()

    def check_page(self, queue, options, origin=None):
        self.check(queue, options, origin)
        self.visit("queues", "/", queue)
        self.browser.see("h1", queue)
        self.browser.see("dd", f"from the {origin or 'declaration'}")
        for key, value in options.items():
            self.browser.see("dd code", f"{key}: " + json.dumps(value).strip('"'))

    def test_the_dialogs_set_every_option_and_the_page_shows_it(self):
        self.put_queue("dead-letters", {})
        self.expect(201, self.http.post("/api/bindings/%2F/e/amq.topic/q/dead-letters", {"routing_key": "#"}))
        self.log_in()
        for key, options in combined("declaration"):
            self.visit("queues")
            self.browser.click("New queue")
            self.save({"name": f"new.{key}", "type": "quorum", **options}, "x-")
            self.check_page(f"new.{key}", options)
        for key, options in combined("update"):
            self.put_queue(f"edited.{key}", {name: it for name, it in options.items() if name in KEYS})
            self.visit("queues", "/", f"edited.{key}")
            self.browser.see("h1", f"edited.{key}")
            self.browser.click("Edit")
            self.save({name: it for name, it in options.items() if name not in KEYS})
            self.check(f"edited.{key}", options)
        for key, options in combined("policy"):
            self.put_queue(f"covered.{key}", {})
            self.visit("policies")
            self.browser.click("New policy")
            self.save({"name": key, "pattern": f"^covered.{key}$", **options})
            self.check_page(f"covered.{key}", options, "policy")
