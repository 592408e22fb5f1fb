"""Compares the two sides, tells a difference from a race, and shrinks the script that shows it.

A difference counts only if it repeats, and if OTP has one outcome under all paces. Otherwise the script has run into a
race, and ends there.
"""

import asyncio
from dataclasses import dataclass

from interop.oracle import steps
from interop.oracle.scripts import LARGE, REASONS, script_of

#: The chances of a pause after each step of the actor, and before each event of another process.
PACES = [(1, 0), (0, 1), (0, 0), (1, 1), *[(0.5, 0), (0.5, 0.5), (0, 0.5)] * 4]
REPEATS = 2  # A pause of the machine can cause a difference once.
PAUSES_S = (0, 0.003, 0.02)  # between two polls; a slower poll gives a late event time to arrive


@dataclass
class Outcome:
    """A script up to its first difference, which maps the keys of observations to OTP's value and ours."""

    script: list
    difference: dict

    def topics(self):
        return {key[:2] for key in self.difference}

    def report(self, seed):
        lines = [f"seed {seed} differs from OTP. Repeat it with `make oracle FIRST_SEED={seed} SEEDS=1`."]
        for actor, burst in self.script:
            lines.append(f"  {actor}:")
            lines += [f"    {step}" for step in burst]
        lines += [f"  {key}: OTP has {theirs}, and we have {ours}" for key, (theirs, ours) in self.difference.items()]
        return "\n".join(lines)


class Judge:
    def __init__(self, otp, library):
        self.otp = otp
        self.sides = (otp, library)
        self.bursts = 0  # that were compared
        self.races = 0

    async def report(self, seed):
        """The text about the difference that a seed shows, or None."""
        outcome = await self.compare(script_of(seed))
        self.bursts += len(outcome.script)
        if not outcome.difference:
            return None
        confirmed = await self.confirm(outcome)
        if confirmed is None:
            self.races += 1
            return None
        return confirmed.report(seed)

    async def compare(self, script):
        await asyncio.gather(*(side.reset() for side in self.sides))
        steps.labels.clear()
        for length, burst in enumerate(script, 1):
            await asyncio.gather(*(side.play(*burst) for side in self.sides))
            if difference := await self._lasting_difference():
                return Outcome(script[:length], difference)
        return Outcome(script, {})

    async def _lasting_difference(self):
        for pause in PAUSES_S:
            theirs, ours = await asyncio.gather(*(side.settle(pause) for side in self.sides))
            has_deaths = any(event[0] == "DOWN" for event in self.sides[1].events)
            pairs = {key: (theirs.get(key), ours.get(key)) for key in theirs | ours}
            difference = {key: pair for key, pair in pairs.items() if not _agree(*pair, has_deaths)}
            if not difference:
                break
        return difference

    async def confirm(self, outcome):
        """The shrunk outcome, or None for a race. A few paces come first, because shrinking is slow."""
        if await self._is_race(outcome, PACES[:4]):
            return None
        outcome = await self._shrink(outcome)
        if await self._ends_amid_steps(outcome.script):
            return None
        for _ in range(REPEATS):
            outcome = await self.compare(outcome.script)
            if not outcome.difference:
                return None
        return None if await self._is_race(outcome, PACES) else outcome

    async def _is_race(self, outcome, paces):
        actor, burst = outcome.script[-1]
        lacks_result = any(None in pair for key, pair in outcome.difference.items() if key[0] == "result")
        may_end_later = len(burst) > 1 or ("alive",) not in outcome.difference
        for pace in paces:
            seen = await self._on_otp(outcome.script, pace)
            if ("ended", actor) in seen and lacks_result and may_end_later:
                return True  # Nothing says before which of its steps a signal ends the actor.
            if any(seen.get(key) != theirs for key, (theirs, _) in outcome.difference.items()):
                return True
        return False

    async def _ends_amid_steps(self, script):
        """If shrinking has left several steps that the actor doesn't finish, the moment of its end may matter."""
        actor, burst = script[-1]
        if len(burst) < 2:
            return False
        seen = await self._on_otp(script, (0, 0))
        return ("ended", actor) in seen and ("result", burst[-1][0], len(burst) - 1) not in seen

    async def _on_otp(self, script, pace):
        """OTP's observation of the last burst, at another pace."""
        await self.otp.reset()
        for burst in script[:-1]:
            await self.otp.play(*burst)
            await self.otp.settle()
        await self._set_pace(pace)
        await self.otp.play(*script[-1])
        seen = await self.otp.settle(0.001)
        await self._set_pace((0, 0))
        return seen

    async def _set_pace(self, pace):
        for node in self.otp.nodes.values():
            await self.otp.ask(node, "pace", pace)

    async def _shrink(self, outcome):
        position = 0
        while position < len(candidates := _shorter(outcome.script)):
            shorter = await self.compare(candidates[position])
            if await self._shows_the_same(shorter, outcome):
                outcome = shorter
            else:
                position += 1
        return outcome

    async def _shows_the_same(self, shorter, outcome):
        if shorter.script == outcome.script or not shorter.topics() & outcome.topics():
            return False
        return shorter.script[-1] == outcome.script[-1] or not await self._is_race(shorter, PACES[:2])


def _agree(theirs, ours, has_deaths):
    if theirs == ours:
        return True
    is_real_reason = has_deaths and ours in [*REASONS, "killed", "crash", "stopped"]
    if is_real_reason and theirs in ("noproc", ("error", "noproc")):
        return True  # ALLOWED: a process in its cleanup still gives its real reason
    if isinstance(theirs, list | tuple) and type(theirs) is type(ours) and len(theirs) == len(ours):
        return all(_agree(*pair, has_deaths) for pair in zip(theirs, ours, strict=True))
    return False


def _shorter(script):
    """Two bold guesses, and then each script that lacks one part."""
    *earlier, last = script
    starts = [burst for burst in earlier if any(step[0].startswith("start") for step in burst[1])]
    return [[last], [*starts, last], *_without_one_part(script)]


def _without_one_part(term):
    """Each term that lacks one element of one list, or one large payload."""
    if term == LARGE:
        yield 0
    if isinstance(term, list):
        for position in range(len(term)):
            yield term[:position] + term[position + 1 :]
    if isinstance(term, list | tuple):
        for position, part in enumerate(term):
            for smaller in _without_one_part(part):
                yield term[:position] + type(term)([smaller]) + term[position + 1 :]
