"""STOMP, and the clients that run in a browser."""
