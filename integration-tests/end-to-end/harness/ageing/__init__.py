"""Runs a cluster through quiet traffic and churn, and finds resources that keep rising."""
