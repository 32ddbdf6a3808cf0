"""Every admission rule (rules/rows) against every way into the broker (rules/ways).

Each cell is a test, unless its adapter says why the rule does not apply. `-k Mqtt` runs a column,
and `-k user_id` a row.
"""

import unittest
from contextlib import ExitStack

from harness import eventually
from harness.rules.broker import Broker
from harness.rules.rows import RULES
from harness.rules.vhost import Vhost
from harness.rules.ways import WAYS


def exemptions(way):
    return " ".join(way.exempt.values()).split()


class Table(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.broker = Broker(cls.enterClassContext(ExitStack()))

    def test_exemptions_name_rules_and_leave_each_rule_a_cell(self):
        exempt = [set(exemptions(way)) for way in WAYS]
        self.assertEqual(set.union(*exempt) - set(RULES), set())
        self.assertEqual(set.intersection(*exempt), set())

    def test_the_http_api_audits_its_own_refusals_without_passwords(self):
        self.broker.add_user("visitor")
        http = self.broker.http("visitor")
        for path in ("queues/elsewhere", "auth/hash_password/iris"):
            self.assertEqual(http.get(f"/api/{path}").status, 401)
        self.broker.api("PUT", "users/visitor", {"tags": ""})
        self.assertEqual(http.get("/api/overview").status, 401)
        eventually("all are audited", lambda: self.broker.audited_refusals("visitor")[2:])
        self.assertEqual(
            [line["with"] for line in self.broker.audited_refusals("visitor")],
            ["GET /api/queues/elsewhere", "GET /api/auth/hash_password/", "login"],
        )


def add_cell(rule, way):
    name = f"{rule}_{way.__name__}"

    def test(self):
        vhost = Vhost(self.broker, name, self.enterContext(ExitStack()), way.uses_streams)
        RULES[rule](way(vhost), vhost)

    setattr(Table, f"test_{name}", test)


for way in WAYS:
    for rule in RULES.keys() - exemptions(way):
        add_cell(rule, way)
