from tests.integration.pace.paced import paced

__all__ = ["paced"]
