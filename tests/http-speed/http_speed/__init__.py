"""Measures the speed of the HTTP API and the console."""
