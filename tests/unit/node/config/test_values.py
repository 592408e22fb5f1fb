"""The same text gives the same value in all places, or an error that names the cause and shows no secret."""

from __future__ import annotations

import json
import logging
import os
import re
import tomllib
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from barrel_p2p import ConfigError, Node, client
from barrel_p2p.auth.keys import Identity
from barrel_p2p.cli import start
from barrel_p2p.cli.arguments import given
from barrel_p2p.cli.main import main
from barrel_p2p.distribution.connect.handshake import HandshakeConfig
from barrel_p2p.node.config import gather, load
from barrel_p2p.options import Options
from harness.paths import ROOT

NAME = "alice@127.0.0.1"
SECRET = "0f1e2d3c4b5a69788796a5b4c3d2e1f0"
OTHER = SECRET[::-1]
URL = "postgresql://shop:hunter2@127.0.0.1/shop"
Place = Callable[[str, str], Options]


@pytest.fixture(autouse=True)
def empty_home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    for variable in [name for name in os.environ if name.startswith(("BARREL_", "XDG_DATA_HOME"))]:
        monkeypatch.delenv(variable)


def private(name: str, content: bytes) -> Path:
    Path(name).touch(0o600)
    Path(name).write_bytes(content)
    return Path(name)


def argument(name: str, text: Any) -> Options:
    return Node(NAME, **{name: text}).options


def file(name: str, text: str) -> Options:
    return Node(NAME, **load(private("node.toml", f"{name} = {json.dumps(text)}".encode()), {})).options


def variable(name: str, text: str) -> Options:
    return Node(NAME, **load(environ={f"BARREL_{name.upper()}": text})).options


def flag(name: str, text: str) -> Options:
    found = given(start.parser("start").read([f"--{name.replace('_', '-')}={text}"]))
    return Node(NAME, **{name: entry.value for name, entry in found.items()}).options


PLACES = (argument, file, variable, flag)
TWO = ["a@h,b@h", "a@h; b@h;", "a@h b@h", "a@h\r\nb@h\r\n", '["a@h", "b@h"]', '"a@h","b@h"', "'a@h,b@h'", "[a@h b@h]"]


@pytest.mark.parametrize(
    ("name", "texts", "value"),
    [
        ("listen_port", ["9100", " 9100\r\n", '"9100"', "9_100"], 9100),
        ("trust_mode", ["strict", "STRICT", "Strict ", "'strict'"], "strict"),
        ("proto_dist", ["inet-tcp"], "inet_tcp"),
        ("discovery_dir", ["none", "None", "NONE\n"], None),
        ("listen_host", ["127.0.0.1\r", "\ufeff127.0.0.1"], "127.0.0.1"),
        ("contact_nodes", TWO, ("a@h", "b@h")),
        ("admin_nodes", ["", "[]"], ()),
        ("peers", ["a@h=h:1,b@h=[::1]:2", "a@h = h:1; b@h = [::1]:2\n"], {"a@h": ("h", 1), "b@h": ("::1", 2)}),
        ("entity_store", [URL, f"{URL}\n", f'"{URL}"'], URL),
        ("cookie", ["A b"], "A b"),
    ],
)
def test_a_text_has_one_value(name: str, texts: list[str], value: object) -> None:
    for place in PLACES:
        for text in texts:
            assert getattr(place(name, text), name) == value, (place.__name__, text)


@pytest.mark.parametrize("place", [argument, file, variable])
def test_texts_for_booleans(place: Place) -> None:
    assert [place("published", text).published for text in ("false", "No", "OFF\r", "0")] == [False] * 4
    assert [place("start_epmd", text).start_epmd for text in ("True", "yes", "on", "1")] == [True] * 4
    with pytest.raises(ConfigError, match="must be true or false"):
        place("start_epmd", "nope")


@pytest.mark.parametrize(
    ("name", "text", "cause"),
    [
        ("contact_nodes", "seed@10.0.0.1:9100", "a name has no port"),
        ("contact_nodes", "dns:a@b:44", "a name has no port"),
        ("contact_nodes", "srv:b", "is no node name"),
        ("peers", "a@h:1=h:1", "a name has no port"),
        ("peers", "a@h:1", "needs host:port"),
        ("peers", "a@h=udp://h:1", "needs host:port"),
        ("active_size", "2", "must be at least 3"),
        ("lease_ms", "10s", "must be a whole number, not '10s'"),
        ("data_dir", "$HOME/state", "contains a variable"),
        ("data_dir", "~no-such-user/state", "no home directory"),
        ("cluster_secret", "None", "must have 32"),
        ("cluster_secret", "a phrase of more than thirty-two characters", "White space separates"),
        ("entity_store", "None", "must be a URL"),
    ],
)
def test_a_wrong_text_has_one_cause(name: str, text: str, cause: str) -> None:
    for place in PLACES:
        with pytest.raises(ConfigError, match=re.escape(cause)):
            place(name, text)


def test_a_client_reads_texts_too() -> None:
    options: Any = {"contact_nodes": "seed@127.0.0.1", "listen_host": "127.0.0.1\n"}
    assert client(**options).name.endswith("@127.0.0.1")


def test_programs_get_back_the_objects_that_they_gave() -> None:
    for name, value in (("data_dir", "state"), ("data_dir", ""), ("peers", {"a@h": ("h", 1)}), ("listen_host", "")):
        assert getattr(argument(name, value), name) is value
    assert argument("published", 0).published is False


@pytest.mark.parametrize("name", ["data_dir", "discovery_dir", "ready_file"])
def test_a_tilde_is_the_home_directory(name: str) -> None:
    for place in PLACES:
        assert getattr(place(name, "~/state\n"), name) == Path.home() / "state"
        assert Path(getattr(place(name, "./~/state"), name)).absolute() == Path.cwd() / "~" / "state"
    assert getattr(argument(name, Path("~/state")), name) == Path.home() / "state"


@pytest.mark.parametrize("text", ["~/state", "state\r", '"state"'])
def test_a_directory_with_the_literal_name_is_never_left_behind(text: str) -> None:
    Path(text).mkdir(parents=True)
    for place in PLACES:
        with pytest.raises(ConfigError, match="move that directory to"):
            place("data_dir", text)


@pytest.mark.parametrize("text", ["$HOME/state", "None"])
def test_a_directory_that_exists_keeps_its_odd_name(text: str) -> None:
    Path(text).mkdir(parents=True)
    for place in PLACES:
        assert Path(place("data_dir", text).data_dir or "").samefile(text)


def test_load_follows_the_variable_for_the_file() -> None:
    Path("node.toml").write_text("Listen-Port = 1")
    Path("other.toml").write_text("listen_port = 2")
    assert load(environ={"BARREL_CONFIG": "node.toml\r"}) == {"listen_port": 1}
    assert load("other.toml", {"BARREL_CONFIG": "node.toml"}) == {"listen_port": 2}
    assert load(environ={"BARREL_CONFIG": ""}) == {}
    with pytest.raises(ConfigError, match="No such file"):
        load(environ={"BARREL_CONFIG": "gone.toml"})


@pytest.mark.parametrize("name", ["barrel_cookie", "\ufeffBARREL_COOKIE"])
def test_a_variable_that_is_nearly_ours_is_reported_and_ignored_as_in_the_releases(
    name: str, caplog: pytest.LogCaptureFixture
) -> None:
    assert load(environ={name: "x", "BARREL_COOKIE": "y"}) == {"cookie": "y"} and not caplog.text
    assert load(environ={name: SECRET}) == {}
    assert "did you mean BARREL_COOKIE" in caplog.text and SECRET not in caplog.text
    with pytest.raises(ConfigError, match="did you mean BARREL_COOKIE"):
        load(environ={"BARREL_cookie": "x"})


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be", "utf-32"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r", " \t\n\n"])
def test_files_as_editors_save_them(encoding: str, end: str) -> None:
    def saved(*lines: str) -> Path:
        return private("file", "".join(line + end for line in lines).encode(encoding))

    assert load(saved("# caf\xe9", "listen_port = 1", "dns_srv = false"), {}) == {"listen_port": 1, "dns_srv": False}
    assert argument("cookie_file", saved("", SECRET)).cookie == SECRET
    assert (argument("cluster_secret_file", saved(SECRET, OTHER)).cluster_secret or "").split() == [SECRET, OTHER]


def test_a_comment_does_not_become_a_cluster_secret() -> None:
    with pytest.raises(ConfigError, match="without comments"):
        argument("cluster_secret_file", private("secret", f"{'#' * 40}\n{SECRET}\n".encode()))


@pytest.mark.parametrize(
    ("name", "text", "part"),
    [
        ("cookie", f"{SECRET}\n", "a line end"),
        ("cookie", f" {SECRET}", "white space"),
        ("cluster_secret", f"\ufeff{SECRET}", "a byte order mark"),
    ],
)
def test_a_secret_of_an_earlier_release_never_changes_silently(
    name: str, text: str, part: str, caplog: pytest.LogCaptureFixture
) -> None:
    for place in PLACES:
        caplog.clear()
        with caplog.at_level(logging.WARNING):
            assert getattr(place(name, text), name) == text
        assert part in caplog.text and SECRET not in caplog.text


def test_quotes_belong_to_a_cookie_and_are_reported(caplog: pytest.LogCaptureFixture) -> None:
    assert {place("cookie", '"x"').cookie for place in PLACES} == {'"x"'}
    assert caplog.text.count("with quotes around it") == len(PLACES)


@pytest.mark.parametrize(
    ("option", "text", "part"),
    [
        ("cookie", f"BARREL_COOKIE={SECRET}", "the name of a setting"),
        ("cookie", f'cookie = "{SECRET}"', "the name of a setting"),
        ("cluster_secret", f"BARREL_CLUSTER_SECRET={SECRET}", "the name of a setting"),
        ("cookie", f"{SECRET} # production", "a comment"),
        ("cluster_secret", rf"{SECRET}\n", "a backslash and an n"),
        ("cookie", f"{SECRET}#a==", None),
    ],
)
def test_syntax_in_a_secret_file_belongs_to_the_secret_and_is_reported(
    option: str, text: str, part: str | None, caplog: pytest.LogCaptureFixture
) -> None:
    assert getattr(argument(f"{option}_file", private("secret", f"{text}\n".encode())), option) == text
    assert (f"with {part} around it" in caplog.text) if part else not caplog.text
    assert SECRET not in caplog.text


@pytest.mark.parametrize("word", ["off", "false", "Null"])
def test_another_word_for_none_is_no_new_directory(word: str) -> None:
    for place in PLACES:
        with pytest.raises(ConfigError, match="write none for no path"):
            place("discovery_dir", word)
        assert place("discovery_dir", f"./{word}").discovery_dir == Path(word).absolute()
    Path(word).mkdir()
    assert variable("discovery_dir", word).discovery_dir == Path(word).absolute()


@pytest.mark.parametrize(
    ("text", "end"),
    [
        ("[barrel]\nlisten_port = 1", "options stand at the top, without a [table]"),
        ('[peer]\n"bob@10.0.0.2" = "10.0.0.2:1"', "there is no option peer; did you mean peers?"),
        ('cookie = "a"\ncookie_file = "b"', ": cookie and cookie_file exclude each other: remove one of them"),
    ],
)
def test_an_error_in_a_file_gives_only_the_advice_that_fits(text: str, end: str) -> None:
    with pytest.raises(ConfigError) as raised:
        load(private("node.toml", text.encode()), {})
    assert str(raised.value).endswith(end)


def test_no_error_shows_a_secret_in_the_wrong_place() -> None:
    wrong = [
        *((name, SECRET) for name in ("cookie_file", "cluster_secret_file", "entity_store", "peers", "admin_nodes")),
        *((name, URL) for name in ("cookie_file", "data_dir", "contact_nodes", "peers", "trust_mode", "lease_ms")),
        *((name, "a@h BARREL_COOKIE=hunter2") for name in ("contact_nodes", "listen_port")),
        ("entity_store", URL.replace("postgresql", "mysql")),
        ("cluster_secret", f"{SECRET} hunter2"),
    ]
    for name, text in wrong:
        for place in PLACES:
            with pytest.raises(ConfigError) as error:
                place(name, text)
            shown = "".join(traceback.format_exception(error.value))
            assert SECRET not in shown and "hunter2" not in shown, (name, place.__name__)


@pytest.mark.parametrize(
    "text",
    [
        '[peers]\ncookie = "hunter2"',
        '[peers]\ncooky = "hunter2"',
        f'[node]\nentity_store = "{URL}"',
        "cookie = hunter2",
    ],
)
def test_no_error_shows_a_secret_of_the_file(text: str) -> None:
    with pytest.raises(ConfigError) as error:
        load(private("node.toml", text.encode()), {})
    assert "hunter2" not in "".join(traceback.format_exception(error.value))


@pytest.mark.parametrize(
    "words",
    [
        ["start", NAME, "--cluster-secret", OTHER, SECRET],
        ["start", "--cluster-secret", OTHER, SECRET],
        ["start", NAME, "--cookie=my", "hunter2"],
        ["start", NAME, "--entity-stor", URL],
        ["start", NAME, f"--entity-stor={URL}"],
        ["start", "BARREL_COOKIE=hunter2"],
        ["--cookie=hunter2", "start", NAME],
    ],
)
def test_no_command_shows_a_secret(words: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    assert main(words) == 2
    shown = "".join(capsys.readouterr())
    assert shown and SECRET not in shown and "hunter2" not in shown


def test_no_repr_shows_a_secret() -> None:
    environ = {"BARREL_COOKIE": SECRET, "BARREL_CLUSTER_SECRET": SECRET, "BARREL_ENTITY_STORE": URL}
    node = Node(NAME, **load(environ=environ))
    shown = repr((node, node.options, gather(environ=environ), HandshakeConfig(node.name, SECRET, 4)))
    assert SECRET not in shown and "hunter2" not in shown


@pytest.mark.parametrize(
    ("line", "is_secret"),
    [
        ('cookie = "sesame"', True),
        ('second_cookie = "sesame"', True),
        (f'cluster_secret = "{"sesame" * 6}"', True),
        ('entity_store = "postgresql://shop:sesame@db/shop"', True),
        ('entity_store = "postgresql://:sesame@db/shop"', True),
        ('entity_store = "postgresql://db/shop?user=shop&password=sesame"', True),
        ('entity_store = "postgresql://db/shop?sslpassword=sesame"', True),
        ('entity_store = "postgresql://shop@db:5432/shop?passfile=pgpass"', False),
        ('entity_store = "postgresql://[::1]:5432/shop?user=shop@azure"', False),
        ('cookie = "barrel_p2p"', False),
        ('cluster_secret = "none"', False),
        ('cluster_secret_file = "cluster-secret"', False),
    ],
)
def test_a_configuration_file_with_a_secret_must_be_private(line: str, is_secret: bool) -> None:
    file = private("node.toml", line.encode())
    assert gather(file=file)
    file.chmod(0o644)
    if is_secret:
        with pytest.raises(ConfigError, match="run chmod 600") as caught:
            gather(file=file)
        assert "sesame" not in str(caught.value)
    else:
        assert gather(file=file)


def test_only_the_public_key_can_be_pinned(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["keys", "show"]) == 0
    lines = dict(line.split()[:2] for line in capsys.readouterr().out.splitlines())
    no_point = "02" + "00" * 31
    for text in (lines["hex"], lines["fingerprint"], no_point):
        assert main(["keys", "pin", NAME, text]) == 2
        assert "fingerprint" in capsys.readouterr().err
    for text in (lines["public"], lines["public"].upper() + "\r", bytes.fromhex(lines["public"]).hex(":")):
        assert main(["keys", "pin", NAME, text]) == 0
        assert lines["fingerprint"] in capsys.readouterr().out
    for number in range(8):
        assert main(["keys", "pin", f"n{number}@h", Identity(bytes([number]) * 32).public_key.hex()]) == 0


def test_advice_to_install_names_the_packages_of_an_extra() -> None:
    """The library itself is not on PyPI."""
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    known = {" ".join(re.split("[<>=]", package)[0] for package in packages) for packages in extras.values()}
    sources = "".join(path.read_text() for path in (ROOT / "src").rglob("*.py"))
    advised = set(re.findall(r'pip install ([^"`\n]+)', sources))
    assert advised and advised <= known
