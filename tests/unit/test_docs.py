"""The snippets in the documentation run.

A ``python`` block that ends in ``asyncio.run(main())`` is a program: it must exit with status 0, and print exactly
the lines of its ``# prints:`` comments, where ``...`` stands for any text. Every other block must compile, and
``tests/cluster/test_recipes.py`` sees to it that a test runs those of the manual.
"""

from __future__ import annotations

import doctest
import re
import subprocess
import sys
from pathlib import Path

import pytest

from harness.paths import ROOT

PLACES = ("*.md", "docs/**/*.md", "examples/**/*.md", "internals/*.md", "tests/*.md", "tests/*/README.md")
PAGES = sorted(page for place in PLACES for page in ROOT.glob(place))
BLOCK = re.compile(r"^```python\n(.*?)^```", re.MULTILINE | re.DOTALL)
PRINTS = re.compile(r"# prints: (.*)")
SNIPPETS = [
    pytest.param(
        match[1],
        id=f"{page.relative_to(ROOT)}:{match.string[: match.start()].count(chr(10)) + 2}",
        marks=[pytest.mark.portable, pytest.mark.smoke] if page == ROOT / "README.md" else [pytest.mark.slow],
    )
    for page in PAGES
    for match in BLOCK.finditer(page.read_text("utf-8"))
]


@pytest.mark.parametrize("code", SNIPPETS)
def test_snippet(code: str, tmp_path: Path) -> None:
    if ">>> " in code:
        code = "\n".join(line[4:] for line in code.splitlines() if line[:4] in (">>> ", "... "))
    wrapped = "async def snippet():\n" + "".join(f"    {line}\n" for line in code.splitlines()) + "    pass\n"
    try:
        compile(code, "snippet", "exec")
    except SyntaxError:
        compile(wrapped, "snippet", "exec")  # one that awaits at its top level
    stated = "".join(f"{line}\n" for line in PRINTS.findall(code))
    if not code.rstrip().endswith("asyncio.run(main())") or code.startswith("# "):
        assert not stated, "nothing checks `# prints:` in a block that doesn't run; use an ordinary comment"
        return
    done = subprocess.run([sys.executable, "-c", code], cwd=tmp_path, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr
    logged = re.findall(r"(?:crashed|and continues): (\w+)\(", done.stderr)
    intended = [error for error in logged if f"raise {error}" in code]
    assert done.stderr.count("Traceback") == len(intended) and "never retrieved" not in done.stderr, done.stderr
    assert doctest.OutputChecker().check_output(
        stated, done.stdout, doctest.ELLIPSIS | doctest.DONT_ACCEPT_TRUE_FOR_1
    ), f"the `# prints:` comments say\n{stated}but the example prints\n{done.stdout}"


def test_links_lead_somewhere() -> None:
    broken = [
        f"{page.relative_to(ROOT)} -> {target}"
        for page in PAGES
        for target in re.findall(r"\]\(([^)#:]+)(?:#[^)]*)?\)", page.read_text())
        if not (page.parent / target).exists()
    ]
    assert not broken, broken


def with_its_configuration(block: str, page: Path) -> str:
    """The block, and the TOML files of its page that it names."""
    files = re.findall(r"^```toml\n# (\S+)\n(.*?)^```", page.read_text(), re.MULTILINE | re.DOTALL)
    return block + "".join(text for name, text in files if name in block)


def test_examples_that_start_a_node_beyond_loopback_set_a_secret() -> None:
    starts = re.compile(r"^(?=.*(Node\(|run\(|barrel start))(?=.*\w@(?!127\.0\.0\.1|localhost)[\w$]).*", re.MULTILINE)
    examples = [
        (page, with_its_configuration(block, page))
        for page in PAGES
        for block in re.findall(r"^```\w+\n(.*?)^```", page.read_text(), re.MULTILINE | re.DOTALL)
        if starts.search(block)
    ]
    assert examples
    public = [f"{page.name}: {block}" for page, block in examples if not re.search("(?i)cookie|cluster.secret", block)]
    assert not public, public


@pytest.mark.slow
def test_the_tests_that_security_claims_rest_on_exist() -> None:
    text = (ROOT / "tests/security.md").read_text()
    tests = "".join(path.read_text() for path in ROOT.glob("tests/**/test_*.py"))
    named = set(re.findall(r"\b(test_\w+?)(?:_\.\.\.)?`", text))
    functions = {name for name in named if not list(ROOT.glob(f"tests/**/{name}.py"))}
    assert len(functions) >= 10
    assert not [name for name in functions if f"def {name}" not in tests]
    missing = [path for path in re.findall(r"`(tests/[\w/]+\.py)", text) if not (ROOT / path).exists()]
    assert not missing


def test_the_site_links_only_to_its_own_pages() -> None:
    """The internals and the tests aren't on the site. It hides the links of the API pages to the source."""
    outside = [
        f"{page.relative_to(ROOT)} -> {target}"
        for page in ROOT.glob("docs/**/*.md")
        for target in re.findall(r"\]\(([^)#:]+)(?:#[^)]*)?\)", page.read_text())
        if page.parent.name != "api" and not (page.parent / target).resolve().is_relative_to(ROOT / "docs")
    ]
    assert not outside, outside


def test_every_page_is_in_the_navigation() -> None:
    navigation = (ROOT / "mkdocs.yml").read_text()
    pages = [page.relative_to(ROOT / "docs").as_posix() for page in ROOT.glob("docs/**/*.md")]
    missing = [page for page in pages if f": {page}" not in navigation and f"- {page}" not in navigation]
    assert not missing, f"add {missing[0]} to the nav in mkdocs.yml"


def words(pages: list[Path]) -> int:
    """As ``wc -w`` counts them."""
    return sum(len(page.read_text("utf-8").split()) for page in pages)


def test_the_guide_is_short() -> None:
    (tab,) = re.findall(r"^  - Guide:\n((?:    .*\n)+)", (ROOT / "mkdocs.yml").read_text(), re.MULTILINE)
    pages = [ROOT / "docs" / page for page in re.findall(r"\S+\.md", tab)]
    assert set(ROOT.glob("docs/guide/*.md")) < set(pages)
    assert words(pages) <= 12_000


def test_the_site_is_short() -> None:
    assert words([page for page in ROOT.glob("docs/**/*.md") if page.parent.name != "api"]) <= 55_000
