"""``docs/llms.py`` writes the site's index for coding assistants from the navigation."""

from __future__ import annotations

import runpy
from pathlib import Path

import pytest

from harness.paths import ROOT

write_index = runpy.run_path(str(ROOT / "docs/llms.py"))["write_index"]

CONFIG = {
    "site_name": "Shop",
    "site_description": "Sells things",
    "nav": [
        {"Start": ["index.md", {"Guides": [{"Pay": "how-to/pay.md"}]}]},
        {"API": [{"Cart": "api/cart.md"}]},
        {"Internals": [{"Design": "internals/design.md"}]},
    ],
}
#: These files have the form that Zensical writes.
BUILT = {
    "index.html": '<link rel="canonical" href="https://example.org/shop/">',
    "index.md": "# my\\_shop\n\nLearn to [pay](<https://example.org/shop/how-to/pay/index.md>) here. It is easy.\n",
    "how-to/pay/index.md": (
        "# Payments\n\n```python\npay()  # Not prose.\n```\n\n"
        "See [carts](<https://example.org/shop/api/cart/index.md#add>) and [banks](<https://example.org/bank>):\n"
    ),
    "api/cart/index.md": "# Cart\n\n> Run `make docs` to read this page.\n\nHolds goods.\n",
    "internals/design/index.md": "# Design\n\n## Tables\n\nThis describes only one section.\n",
}


@pytest.fixture
def built(tmp_path: Path) -> Path:
    for path, text in BUILT.items():
        file = tmp_path / path
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
    return tmp_path


def test_the_index_follows_the_navigation(built: Path) -> None:
    write_index(built, CONFIG)
    assert (built / "llms.txt").read_text().split("\n\n") == [
        "# Shop",
        "> Sells things",
        "## Start",
        "- [my_shop](index.md): Learn to pay here.\n- [Pay](how-to/pay/index.md): See carts and banks",
        "## API",
        "- [Cart](api/cart/index.md): Holds goods.",
        "## Internals",
        "- [Design](internals/design/index.md)\n",
    ]


def test_only_links_within_the_site_become_relative(built: Path) -> None:
    write_index(built, CONFIG)
    text = (built / "how-to/pay/index.md").read_text()
    assert "[carts](../../api/cart/index.md#add) and [banks](<https://example.org/bank>)" in text


def test_api_pages_lose_their_notes_for_readers_of_the_repository(built: Path) -> None:
    write_index(built, CONFIG)
    assert (built / "api/cart/index.md").read_text() == "# Cart\n\nHolds goods.\n"


def test_a_page_without_markdown_fails_the_build(built: Path) -> None:
    (built / "api/cart/index.md").unlink()
    with pytest.raises(FileNotFoundError, match="cart"):
        write_index(built, CONFIG)
