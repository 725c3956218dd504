"""End-to-end scenarios. Each fails on a lost or reordered hook, never on speed."""
