"""The short form of `run.sh --ageing`."""

import os
import unittest
from contextlib import ExitStack

from harness.ageing.phases import churn, leaks, stay_quiet
from harness.ageing.residents import Residents
from harness.ageing.usage import EXACT_ALLOCATOR, rising
from harness.churn.cluster import Cluster


class Ageing(unittest.TestCase):
    @unittest.skipUnless(os.environ.get("SLOW_TESTS"), "only with ./test.sh --full")
    def test_nothing_keeps_rising_under_quiet_traffic_or_churn(self):
        cleanup = self.enterContext(ExitStack())
        cluster = Cluster(cleanup, EXACT_ALLOCATOR)
        residents = Residents(cluster, cleanup)
        samples = stay_quiet(cluster, residents, rounds=30, pause=2)
        self.assertEqual(leaks(cluster, residents, samples), {})
        samples = churn(cluster, residents, rounds=12, tenants=3)
        self.assertEqual(leaks(cluster, residents, samples), {})

    def test_leaks_are_told_from_peaks_even_if_they_grow_in_steps(self):
        figures = {
            "steady leak": [5, 9, 6, 9, 7, 9],
            "leak in steps": [5, 5, 5, 8, 8, 11],
            "peaks": [5, 6, 5, 7, 5, 8],
            "passing rise": [5, 5, 8, 8, 5, 5],
        }
        samples = [{name: values[at] for name, values in figures.items()} for at in range(6)]
        self.assertEqual(rising(samples), {"steady leak": [5, 6, 7], "leak in steps": [5, 5, 8]})
