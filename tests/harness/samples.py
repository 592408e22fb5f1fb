"""How many random cases a test gets. ``make release-check`` runs more of them than CI."""

import os

from hypothesis import settings


def seeds(count: int, *, first: int = 0, for_release: int | None = None) -> range:
    """``TEST_FIRST_SEED`` and ``TEST_SEEDS`` replace the arguments. ``TEST_SEEDS=release`` takes ``for_release``."""
    first = int(os.environ.get("TEST_FIRST_SEED", first))
    wanted = os.environ.get("TEST_SEEDS", count)
    return range(first, first + int((for_release or count) if wanted == "release" else wanted))


def examples(count: int) -> settings:
    """``make fuzz`` and ``make mutate`` try that many. Other runs try a third, always the same ones."""
    return settings(max_examples=count if "HYPOTHESIS_PROFILE" in os.environ else count // 3)
