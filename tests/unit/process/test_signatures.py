"""What the library works out once from a signature agrees with a call of the function."""

from itertools import permutations, product

import pytest

from barrel_p2p.distribution.remote.exports import _arities_of
from barrel_p2p.servers.parameters import Parameters

FUNCTIONS = [
    lambda self: (),
    lambda self, a, b: (a, b),
    lambda self, a, b=None, c=None: (a, b, c),
    lambda self, a, /, b=None, **rest: (a, b, rest),
    lambda self, a, *rest, b=None: (a, rest, b),
    lambda self, a, *, b: (a, b),
]


def outcome(function, *arguments, **keywords):
    try:
        return function(*arguments, **keywords)
    except TypeError:
        return None


@pytest.mark.parametrize("function", FUNCTIONS)
def test_the_arities_of_an_exported_function(function):
    for count in range(6):
        assert (count in _arities_of(function)) == (outcome(function, *range(count)) is not None)


@pytest.mark.parametrize("function", FUNCTIONS)
def test_keyword_arguments_reach_their_parameters(function):
    parameters = Parameters(function)
    orders = [names for length in range(4) for names in permutations("abc", length)]
    for count, names in product(range(4), orders * 2):  # the second time, the shape is known
        arguments, keywords = tuple("1234"[:count]), {name: name for name in names}
        expected = outcome(function, None, *arguments, **keywords)
        moved, rest = parameters.by_position(arguments, keywords)
        assert outcome(function, None, *moved, **rest) == expected
        checked = outcome(parameters.check, ("name", *arguments), keywords)
        assert (checked and function(None, *checked[0], **checked[1])) == expected
