"""An attrs object with a cache has other bytes than in 0.8.0. A warning names the recipe that moves the states."""

from __future__ import annotations

import re

import pytest

from harness.paths import ROOT
from upgrade.releases import TODAY, V0_8_0, built
from upgrade.running import Program

pytestmark = pytest.mark.timeout(600)

PAGE = "docs/reference/old-data.md"


def test_the_recipe_of_the_warning_moves_the_states(tmp_path, old_files):
    def run(release):
        return Program(release, "stock.py", tmp_path, "shop@127.0.0.1")

    def warned_classes(shop):
        return re.findall(rf"(\w+) is part of .*{PAGE}", "\n".join(shop.complaints()))

    def write():
        with run(built(V0_8_0)) as shop:
            shop.ask("fill")
            shop.terminate()

    old_files("attrs-keys", write)

    (recipe,) = re.findall(r"```python\n(async for key, state .*?)```", (ROOT / PAGE).read_text(), re.DOTALL)
    with run(TODAY) as shop:
        assert shop.ask("counts") == [None, None, 3]
        shop.ask("follow", recipe)
        assert warned_classes(shop) == ["Labelled", "Hashed"]
        shop.terminate()

    with run(TODAY) as shop:
        shop.ask("order")
        assert warned_classes(shop) == ["Labelled", "Hashed"]
        assert shop.ask("counts") == [1, 2, 3]
