"""How many examples a property test gets."""

import os

from hypothesis import settings


def examples(count: int) -> settings:
    """``make fuzz`` and ``make mutate`` try that many. Other runs try a third, always the same ones."""
    return settings(max_examples=count if "HYPOTHESIS_PROFILE" in os.environ else count // 3)
