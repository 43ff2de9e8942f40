"""What the checks of mirroring share."""
