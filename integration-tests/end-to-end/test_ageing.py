"""The short form of `run.sh --ageing`."""

import unittest
from contextlib import ExitStack

from ageing.phases import churn, leaks, stay_quiet
from ageing.residents import Residents
from ageing.usage import EXACT_ALLOCATOR, rising
from churn.cluster import Cluster


class Ageing(unittest.TestCase):
    def test_nothing_keeps_rising_under_quiet_traffic_or_churn(self):
        cleanup = self.enterContext(ExitStack())
        cluster = Cluster(cleanup, EXACT_ALLOCATOR)
        residents = Residents(cluster, cleanup)
        samples = stay_quiet(cluster, residents, rounds=30, pause=2)
        self.assertEqual(leaks(cluster, residents, samples), {})
        samples = churn(cluster, residents, rounds=12, tenants=3)
        self.assertEqual(leaks(cluster, residents, samples), {})

    def test_a_slow_leak_is_told_from_a_step_and_from_peaks(self):
        figures = {
            "leak": [5, 9, 6, 9, 7, 9],
            "step": [5, 5, 8, 8, 8, 8],
            "peaks": [5, 6, 5, 7, 5, 8],
        }
        samples = [{name: values[at] for name, values in figures.items()} for at in range(6)]
        self.assertEqual(rising(samples), {"leak": [5, 6, 7]})
