"""A shop that uses all features at once, and keeps a ledger of what its clusters must hold."""

import logging

log = logging.getLogger("shop")
