"""Checks of the container image, the Compose file and their manual."""
