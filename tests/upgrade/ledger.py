"""Random writes for ``scripts/keeper.py``, and what must be stored after them."""

from random import Random

from upgrade.releases import V0_1_0_FIRST
from upgrade.scripts.samples import EVERYTHING, KEYS, VALUES, describe


class Ledger:
    """Draws writes, and knows what must be stored after them. Keys and values are positions in the samples."""

    def __init__(self, without=()):
        self._random = Random(7)
        self._values = [number for number, value in enumerate(EVERYTHING) if not any(value is v for v in without)]
        self.stored = {}
        self.removed = set()

    def writes(self, release):
        """The first writer uses all keys and values. Later ones change a third, and bring back some removed keys."""
        values = [number for number in self._values if release.commit != V0_1_0_FIRST or number <= len(VALUES)]
        self._random.shuffle(values)
        keys = self._random.sample(range(len(KEYS)), len(KEYS) // 3 if self.stored else len(KEYS))
        puts = [(key, values[turn % len(values)]) for turn, key in enumerate(keys)]
        self.stored.update(puts)
        removals = list(self.stored)[-1::-4]
        self.remove(removals)
        return puts, removals

    def remove(self, keys):
        for key in keys:
            del self.stored[key]
        self.removed = {*self.removed, *keys} - self.stored.keys()

    def described(self):
        return {describe(KEYS[key]): describe(EVERYTHING[value]) for key, value in self.stored.items()}
