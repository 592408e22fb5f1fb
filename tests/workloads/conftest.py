from guarantees.conftest import site

__all__ = ["site"]
