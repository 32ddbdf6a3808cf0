"""The cluster and the workload of the churn and ageing tests."""
