"""The servers and clients that the checks of large programs share."""
