from tests.integration.adopt.own_table.conftest import shop

__all__ = ["shop"]
