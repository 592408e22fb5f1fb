"""Writes ``llms.txt``, the index of the site for coding assistants (https://llmstxt.org). ``make docs`` runs this.

Zensical's plugin ``llmstxt`` converts each built page to Markdown, so the API pages have their docstrings. But the
plugin's index ignores the navigation, and its links contain ``site_url``. This script writes the index from the
navigation. It also makes all links relative, so that they work wherever the site is served.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple, TypeAlias

import yaml

Navigation: TypeAlias = list["str | dict[str, str | Navigation]"]

ROOT = Path(__file__).parents[1]
HOME = re.compile(r'<link rel="canonical" href="(.*?)">')
LINK = re.compile(r"\[(.*?)\]\(.*?\)")
FIRST_SENTENCE = re.compile(r"^[A-Za-z`*\[].*?(?:[.?](?=\s)|:$)", re.MULTILINE)
CODE_BLOCK = re.compile(r"^```.*?^```", re.MULTILINE | re.DOTALL)
#: The notes of the API pages link to sources that the site lacks. ``site.css`` hides them too.
SOURCE_NOTE = re.compile(r"^> .*\n\n?", re.MULTILINE)


class Page(NamedTuple):
    """An entry of the navigation. Without a title, it goes by its heading."""

    title: str | None
    source: str

    @property
    def path(self) -> str:
        """Where Zensical writes the page's Markdown, within the site."""
        if posixpath.basename(self.source) == "index.md":
            return self.source
        return self.source.removesuffix(".md") + "/index.md"


def pages(navigation: Navigation) -> Iterator[Page]:
    for entry in navigation:
        if isinstance(entry, str):
            yield Page(None, entry)
            continue
        for title, target in entry.items():
            if isinstance(target, str):
                yield Page(title, target)
            else:
                yield from pages(target)


def with_relative_links(text: str, page: Page, site_url: str) -> str:
    folder = posixpath.dirname(page.path) or "."

    def relative(link: re.Match[str]) -> str:
        target = posixpath.relpath(link["path"] or ".", folder)
        return f"]({target}{link['anchor']})"

    return re.sub(rf"\]\(<{re.escape(site_url)}(?P<path>[^#>]*)(?P<anchor>[^>]*)>\)", relative, text)


def list_item(page: Page, text: str) -> str:
    """The page's line in the index: a link, and the first sentence of its text."""
    heading, _, body = text.partition("\n")
    title = page.title or heading.removeprefix("# ")
    item = f"- [{title}]({page.path})"
    prose = CODE_BLOCK.sub("", body)
    introduction = prose.partition("\n#")[0]
    sentence = FIRST_SENTENCE.search(LINK.sub(r"\1", introduction))
    if sentence is not None:
        item += f": {sentence[0].removesuffix(':')}"
    return item.replace("\\_", "_")


def finish_page(site: Path, page: Page, site_url: str) -> str:
    """Correct the page's Markdown in the site, and return it."""
    file = site / page.path
    text = file.read_text("utf-8")
    if page.source.startswith("api/"):
        text = SOURCE_NOTE.sub("", text)
    text = with_relative_links(text, page, site_url)
    file.write_text(text, "utf-8")
    return text


def write_index(site: Path, config: dict[str, Any]) -> None:
    home = HOME.search((site / "index.html").read_text("utf-8"))
    assert home is not None, "mkdocs.yml needs a site_url"
    lines = [f"# {config['site_name']}", "", f"> {config['site_description']}"]
    for tab in config["nav"]:
        (title,) = tab
        lines += ["", f"## {title}", ""]
        for page in pages([tab]):
            text = finish_page(site, page, site_url=home[1])
            lines.append(list_item(page, text))
    (site / "llms.txt").write_text("\n".join(lines) + "\n", "utf-8")


def main() -> None:
    text = (ROOT / "mkdocs.yml").read_text("utf-8")
    config = yaml.load(text, yaml.BaseLoader)  # This loader ignores tags such as ``!ENV``.
    write_index(ROOT / config["site_dir"], config)


if __name__ == "__main__":
    main()
