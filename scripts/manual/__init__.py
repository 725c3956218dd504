"""Generates the reference pages, and checks the links and examples of the manual."""
