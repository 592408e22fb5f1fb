"""States of 0.12.0 that a new rule keeps shut open whole with the line that the changelog names."""

from upgrade.releases import TODAY, V0_12_0, built
from upgrade.running import Program


def test_each_state_opens_with_its_line(tmp_path, old_files):
    def start(release, fields, key_type="int", state_type="Money | None"):
        program = Program(release, "ledgers.py", tmp_path, "bank@127.0.0.1")
        program.ask("host", fields, key_type, state_type)
        return program

    def write():
        with start(built(V0_12_0), "amount: int = 0") as host:
            for key, value in (1, 500), ("2", 7), (3, {"tea": 40}):
                host.ask("put", key, value)

    old_files("shut-states", write)
    with start(TODAY, "balance: int = 0") as host:
        assert "unknown field 'amount'" in host.ask("show", 1)
        assert "widen the annotation" in host.ask("show", "2")
    with start(TODAY, "balance: int = 0", "int | str", "Money | dict | None") as host:
        assert "'amount'): 500" in host.ask("show", 1) and "'amount'): 7" in host.ask("show", "2")
    with start(TODAY, "amount: int = 0", state_type="Counter[str] | None") as host:
        assert host.ask("show", 3) == "Counter({'tea': 40})"
