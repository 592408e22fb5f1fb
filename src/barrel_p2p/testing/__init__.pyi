from barrel_p2p.testing.broadcasts import Outcome as Outcome
from barrel_p2p.testing.graph import Shape as Shape
from barrel_p2p.testing.local import LocalCluster as LocalCluster
from barrel_p2p.testing.report import Report as Report, SimulationFailed as SimulationFailed, Summary as Summary
from barrel_p2p.testing.scenario import Scenario as Scenario, load as load, standard as standard
from barrel_p2p.testing.simulate import Progress as Progress, run as run

# No ``__all__`` here: without its value, mypy takes it for empty, and ``import *`` would bring no names.
