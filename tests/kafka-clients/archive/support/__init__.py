"""What the checks of the archive share."""
