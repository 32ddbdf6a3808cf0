"""Runs deploy/rabbitmq-metrics.yml through promtool, on the scrape of a real broker."""

import json
import re
import subprocess
from urllib.request import ProxyHandler, build_opener

import pika
from harness import REPOSITORY, TIMEOUT_SECONDS, ClusterTest, eventually

RULES = REPOSITORY / "deploy/rabbitmq-metrics.yml"
TARGET = 'job="bellwether",instance="b1"'
QUEUE = TARGET + ',vhost="/",queue="orders"'


class RabbitMqMetrics(ClusterTest):
    def scrape(self):
        """The broker's series, with the labels that Prometheus adds."""
        url = self.cluster.broker(1).metrics_url
        page = build_opener(ProxyHandler({})).open(url, timeout=TIMEOUT_SECONDS).read().decode()
        found = re.findall(r"^(\w+)(?:\{(.*)\})? (\S+)$", page, re.MULTILINE)
        return {f"{name}{{{TARGET},{labels}}}": value for name, labels, value in found}

    def test_each_rule_records_the_brokers_figure(self):
        connection = pika.BlockingConnection(pika.URLParameters(self.cluster.broker(1).amqp_url))
        self.addCleanup(connection.close)
        self.cluster.cli("queue", "declare", "orders")
        self.cluster.cli("publish", "--queue", "orders", "--delay", "1h", "later")
        self.cluster.cli("publish", "--queue", "orders", *"abcde")
        channel = connection.channel()
        channel.basic_qos(prefetch_count=2)
        channel.basic_consume("orders", lambda *_: None)

        def settled_scrape():
            series = self.scrape()
            held = [v for k, v in series.items() if k.startswith("bellwether_queue_unsettled_m")]
            return series if held == ["2"] else None

        series = eventually("two messages are held", settled_scrape)

        def of_broker(name):
            return TARGET, float(series[f"{name}{{{TARGET},}}"])

        expected = {
            "identity_info": (TARGET + ',rabbitmq_cluster="bellwether",rabbitmq_node="b1"', 1),
            "queue_messages_ready": (QUEUE, 3),
            "queue_messages_unacked": (QUEUE, 2),
            "queue_messages": (QUEUE, 5),
            "queue_consumers": (QUEUE, 1),
            "connections": of_broker("bellwether_client_connections"),
            "channels": (TARGET, 1),
            "disk_space_available_bytes": of_broker("bellwether_disk_free_bytes"),
            "process_resident_memory_bytes": of_broker("process_resident_memory_bytes"),
            "alarms_memory_used_watermark": (TARGET, 0),
            "alarms_free_disk_space_watermark": (TARGET, 0),
        }
        self.assertEqual(len(expected), RULES.read_text().count("- record:"))
        checks = [
            {
                "expr": f"rabbitmq_{name}",
                "eval_time": "1m",
                "exp_samples": [{"labels": f"rabbitmq_{name}{{{labels}}}", "value": value}],
            }
            for name, (labels, value) in expected.items()
        ]
        inputs = [{"series": name, "values": f"{value} {value}"} for name, value in series.items()]
        test = {"interval": "1m", "input_series": inputs, "promql_expr_test": checks}
        file = self.cluster.path / "rules-test.json"
        file.write_text(json.dumps({"rule_files": [str(RULES)], "tests": [test]}))
        command = ["promtool", "test", "rules", file]
        done = subprocess.run(
            command, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False
        )
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
