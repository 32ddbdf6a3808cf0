"""A URL in the CLI's `--connect`."""

import os
import subprocess

from harness import TIMEOUT_SECONDS, ClusterTest, binary


class ConnectUrl(ClusterTest):
    def test_a_url_overrides_variables_but_not_flags_and_is_never_shown(self):
        self.cluster.cli("vhost", "add", "shop")
        self.cluster.add_user("ann", "ripe,plums")

        def declare(password, *flags):
            url = f"bellwether://ann:{password}@{self.cluster.broker(1).address}/shop"
            variables = os.environ | {"BELLWETHER_USER": "other", "BELLWETHER_VHOST": "/"}
            command = [binary(), "queue", "declare", "jobs", "--connect", url, *flags]
            done = subprocess.run(
                command, env=variables, capture_output=True, timeout=TIMEOUT_SECONDS, check=False
            )
            self.assertNotIn(b"plums", done.stdout + done.stderr)
            return done.returncode

        self.assertEqual(declare("ripe,plums", "--vhost=/"), 0)
        self.assertEqual(declare("ripe,plums"), 1)
        self.assertEqual(declare("sour,plums", "--vhost=/"), 1)
        self.assertEqual(declare("ripe/plums"), 2)
