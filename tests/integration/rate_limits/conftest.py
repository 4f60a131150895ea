from tests.integration.rate_limits.limited import limited

__all__ = ["limited"]
