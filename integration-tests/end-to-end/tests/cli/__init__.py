"""The commands of the `bellwether` binary."""
