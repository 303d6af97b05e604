"""Clients and watchers that record what they send and receive."""
