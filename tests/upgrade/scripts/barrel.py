"""The ``barrel`` command, on the clock of the test's nodes. They would refuse a command with the real time."""

import runpy

from commands import follow_test_clock

follow_test_clock()
runpy.run_module("barrel_p2p.cli", run_name="__main__")
