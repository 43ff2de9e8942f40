"""Pipes under kills, and their speed."""
