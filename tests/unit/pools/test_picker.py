"""The picker of a pool, beside a model that searches all instances."""

from random import Random

from barrel_p2p import Atom, Pid
from barrel_p2p.pools.picker import Picker
from harness.costs import work_of


def add(picker, number, serial=0):
    node = Atom(f"n{number}@127.0.0.1")
    picker.add(node, Pid(node, serial, 0, 1))


def test_it_picks_a_best_instance_after_any_history():
    rng = Random(1)
    picker, calls, suspects = Picker(rng), [], set()

    def rank(instance):
        return not instance.has_lease, instance in suspects, calls.count(instance)

    for step in range(5000):
        instances = list(picker.instances.values())
        match rng.randrange(13) if instances else 0:
            case 0:
                add(picker, rng.randrange(12), step)
            case 1:
                picker.remove(Atom(f"n{rng.randrange(12)}@127.0.0.1"))
            case 2:
                picker.suspect(one := rng.choice(instances))
                suspects.add(one)
            case 3:
                picker.trust(one := rng.choice(instances))
                suspects.discard(one)
            case 12:
                picker.set_lease(rng.choice(instances), has_lease=rng.random() < 0.5)
            case 4 | 5 | 6 | 7 if calls:
                picker.shift(calls.pop(rng.randrange(len(calls))), -1)
            case _:
                allowed = rng.sample(instances, rng.randint(1, len(instances)))
                picked = picker.pick([each.pid for each in instances if each not in allowed])
                assert picked in allowed and rank(picked) == min(map(rank, allowed))
                picker.shift(picked, 1)
                calls.append(picked)


def test_a_call_costs_the_same_with_a_thousand_instances():
    def cost(size):
        picker = Picker(Random(1))
        for number in range(size):
            add(picker, number)

        def calls():
            for _ in range(100):
                instance = picker.pick()
                picker.shift(instance, 1)
                picker.shift(instance, -1)

        return work_of(calls)

    few, many = cost(10), cost(1000)
    assert many.calls <= 1.1 * few.calls and many.peak_bytes <= few.peak_bytes + 4000
