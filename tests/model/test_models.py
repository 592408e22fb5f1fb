"""Spin searches every state of the models in this folder. Deliberate faults show that each model can fail."""

import re
import subprocess
from pathlib import Path

import pytest

from harness import needs

#: The sets of voters are bits, one for each disk.
REPLACED = "OLD=3 NEW=6 EPOCHS=2 AT_ONCE=2"
SHRUNK = "OLD=7 NEW=3 EPOCHS=2 AT_ONCE=2"
GROWN = "OLD=1 NEW=7 EPOCHS=2 AT_ONCE=2"
MOVED = "OLD=7 NEW=12 EPOCHS=2 AT_ONCE=2"
THREE_TAKES = "OLD=7 NEW=3 EPOCHS=3 AT_ONCE=1"

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]


def search(directory: Path, model: str, macros: str) -> str:
    """Return the report of a search that stores whole states. Processes may end anywhere (``-E``)."""
    source = Path(__file__).with_name(f"{model}.pml")
    for command in (
        [needs.program("spin"), *(f"-D{macro}" for macro in macros.split()), "-a", str(source)],
        ["cc", "-w", "-DSAFETY", "-DNOREDUCE", "-DNOFAIR", "-DMEMLIM=1000", "-o", "pan", "pan.c"],
        ["./pan", "-E", "-n", "-w20", "-m100000"],
    ):
        done = subprocess.run(command, cwd=directory, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.costly
@pytest.mark.parametrize(
    ("model", "macros"),
    [
        ("agreement", ""),
        ("collection", ""),
        ("renewal", ""),
        ("forks", ""),
        ("forks", "SERVE"),
        ("survivor", ""),
        ("bootstrap", ""),
        ("bootstrap", "AUTO_INIT"),
        ("first_roster", ""),
        ("first_roster", "N=2"),
        ("roster", REPLACED),
        *(pytest.param("roster", one, marks=pytest.mark.tools) for one in (SHRUNK, GROWN, MOVED, THREE_TAKES)),
    ],
)
def test_no_state_violates_the_model(tmp_path, model, macros):
    report = search(tmp_path, model, macros)
    assert "errors: 0" in report, report
    assert not re.search("Search not completed|depth too small|out of memory|MEMLIM", report), report


@pytest.mark.tools
@pytest.mark.parametrize(
    ("model", "fault", "macros"),
    [
        ("agreement", "GRANTS_TWICE", ""),
        ("agreement", "NO_FLUSH", ""),
        ("agreement", "IGNORES_ACCEPTED", ""),
        ("agreement", "IGNORES_PROMISE", ""),
        *(("collection", fault, "") for fault in ("NO_FLOOR", "ONLY_MAJORITY", "LATE_COPY", "KEEPS_ROWS")),
        *(("renewal", fault, "") for fault in ("FEARS_OWN", "FEARS_FLOOR", "SHARES_EPOCH", "NO_READ", "IGNORES_WRITE")),
        *(("renewal", fault, "") for fault in ("FEARS_FAILED", "MINORITY_ENDS", "TRUSTS_FAILED")),
        *(("renewal", fault, "") for fault in ("READS_ONCE", "BLIND_REFUSAL", "NEVER_STALE", "SPARES_ALL")),
        ("forks", "DONATES_ALL", ""),
        *(("forks", fault, "SERVE") for fault in ("DONATES_ALL", "DROPS_OWN", "NEVER_YIELDS", "NO_WAIT", "BLAMES_OLD")),
        ("bootstrap", "NO_WAIT", "AUTO_INIT"),
        ("bootstrap", "SLOW_DIALS", "AUTO_INIT"),
        ("bootstrap", "KEEPS_WAIT", "AUTO_INIT"),
        ("bootstrap", "IGNORES_CONTACT", "AUTO_INIT"),
        ("bootstrap", "IGNORES_NOTE", ""),
        ("bootstrap", "NOTE_TRAVELS_ALONE", ""),
        ("bootstrap", "INIT_AT_EACH_START", ""),
        ("bootstrap", "MISSES_FIRST_SAVE", ""),
        ("bootstrap", "NEVER_SAVES", ""),
        *(("first_roster", fault, "") for fault in ("FORGETS_LOST", "NO_CONFIRMATION", "NEVER_SAVES")),
        ("first_roster", "HALF_IS_ENOUGH", "N=2"),
        ("roster", "NO_FLUSH", REPLACED),
        ("roster", "NO_CATCH_UP", GROWN),
        ("roster", "NOT_JOINT", GROWN),
        ("roster", "SERVES_OLD_STEPS", GROWN),
        ("roster", "IGNORES_PROMISE", REPLACED),
        ("roster", "NO_WRITE_BACK", SHRUNK),
        ("roster", "TRUSTS_ANY_MAJORITY", THREE_TAKES),
        ("survivor", "NOT_ENDED", ""),
        ("survivor", "IGNORES_KNOWS_YOU", ""),
        ("survivor", "KEEPS_LOST", ""),
        ("survivor", "TALKS_WHILE_BOOTSTRAPPING", ""),
        ("survivor", "IGNORES_THEIR_ROSTER", ""),
        ("survivor", "TRUSTS_FAILED_WRITE", ""),
    ],
)
def test_spin_finds_a_deliberate_fault(tmp_path, model, fault, macros):
    report = search(tmp_path, model, f"{fault} {macros}")
    assert re.search(r"assertion violated (?!- invalid array index)", report), report
