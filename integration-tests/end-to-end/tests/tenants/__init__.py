"""The limits of virtual hosts and users."""
