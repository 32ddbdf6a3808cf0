"""MQTT devices, their sessions and their retained messages."""
