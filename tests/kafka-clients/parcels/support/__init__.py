"""What the checks of parcels share."""
