"""The rows of the table. Each public function of these modules is a rule.

A rule makes a request that the broker must refuse, checks that it had no effect, and makes a
similar request that the broker must admit.
"""

import inspect

from harness.rules.rows import limits, operations, ownership, permissions, telemetry, tenants

RULES = {
    name: function
    for module in (permissions, ownership, operations, limits, tenants, telemetry)
    for name, function in inspect.getmembers(module, inspect.isfunction)
    if function.__module__ == module.__name__ and not name.startswith("_")
}
