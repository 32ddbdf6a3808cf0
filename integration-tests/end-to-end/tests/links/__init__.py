"""Shovels, federation and the move from RabbitMQ."""
