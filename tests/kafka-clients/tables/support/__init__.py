"""What the checks of tables share."""
