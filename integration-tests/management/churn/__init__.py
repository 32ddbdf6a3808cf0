"""The cluster and the workload of `test_churn.py`."""
