"""The picker of a pool, beside a model that searches all instances."""

from collections import Counter
from random import Random

from barrel_p2p import Atom, Pid, via
from barrel_p2p.pools.picker import Picker
from harness.costs import work_of


def add(picker, number, serial=0, meta=None):
    node = Atom(f"n{number}@127.0.0.1")
    picker.add(node, Pid(node, serial, 0, 1), meta or {})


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


def labels(**arguments):
    return via("pool", "work", **arguments)._labels


def test_where_narrows_and_prefer_orders_after_any_history():
    rng = Random(1)
    picker, calls = Picker(rng), []

    def some_items():
        return {key: rng.randrange(2) for key in "abc" if rng.random() < 0.5}

    for _ in range(5000):
        instances = list(picker.instances.values())
        match rng.randrange(12) if instances else 0:
            case 0 | 1:
                add(picker, rng.randrange(12), rng.randrange(2), some_items())  # a new process, or new metadata
            case 2:
                picker.remove(rng.choice(instances).node)
            case 3:
                picker.suspect(rng.choice(instances))
            case 4:
                picker.trust(rng.choice(instances))
            case 5 | 6 | 7 if calls:
                picker.shift(calls.pop(rng.randrange(len(calls))), -1)
            case _:
                where, prefer, missed = some_items(), some_items(), [rng.choice(instances).pid]
                allowed = [each for each in instances if where.items() <= each.meta.items() and each.pid not in missed]
                preferred = [each for each in allowed if prefer.items() <= each.meta.items() and each.is_healthy]
                picked = picker.choose(labels(where=where, prefer=prefer), missed)
                if not allowed:
                    assert picked is None
                    continue
                rivals = preferred or allowed
                assert picked in rivals and picked.rank == min(each.rank for each in rivals)
                picker.shift(picked, 1)
                calls.append(picked)


def test_ties_among_some_instances_are_broken_evenly():
    picker = Picker(Random(1))
    for number in range(100):
        add(picker, number, meta={"is_new": number in (0, 1, 2, 99)})
    picks = Counter(picker.choose(labels(where={"is_new": True})) for _ in range(1000))
    assert len(picks) == 4 and min(picks.values()) > 200


def test_a_call_by_metadata_costs_the_same_with_3_and_300_instances_whatever_was_asked_before():
    def cost(size, earlier_keys):
        picker = Picker(Random(1))
        for number in range(size):
            add(picker, number, meta={"zone": number % 3, **dict.fromkeys(range(100), True)})
        for key in range(earlier_keys):
            picker.choose(labels(where={key: True}))
        address = labels(where={0: True}, prefer={"zone": 0})

        def calls():
            for _ in range(100):
                instance = picker.choose(address, (), "ask")
                picker.shift(instance, 1)
                picker.shift(instance, -1)

        return work_of(calls)

    few, many = cost(3, 1), cost(300, 200)
    assert many.calls <= 1.1 * few.calls and many.peak_bytes <= few.peak_bytes + 4000
