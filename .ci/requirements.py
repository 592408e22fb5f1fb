"""Print packages of ``pyproject.toml`` for ``pip install -r``.

Each argument is ``build``, ``dependencies``, or the name of an extra or a dependency group.
"""

import sys
import tomllib
from pathlib import Path

settings = tomllib.loads((Path(__file__).parents[1] / "pyproject.toml").read_text())
project = settings["project"]
lists = {"dependencies": project["dependencies"], **project["optional-dependencies"], **settings["dependency-groups"]}
lists["build"] = settings["build-system"]["requires"]
for name in sys.argv[1:]:
    print(*lists[name], sep="\n")
