"""Nodes, stores, senders and mock destinations shared by the scenarios."""
