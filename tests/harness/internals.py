"""The parts of a node that are not public. Tests get them here, so a change of ``Node`` touches only this file."""


def runtime_of(node):
    """The processes of a node."""
    return node._runtime


def kernel_of(node):
    """The connections, the clock and the disk of a node."""
    return node._kernel


def service_of(node, kind):
    return node._service(kind)


def service_behind(part):
    """The service behind a public part of a node, such as ``node.entities``."""
    return part._service


AWAITS_PER_SLICE = 250  # as many as ``publish`` has


def shorten_time_slice(node):
    """Let the awaits of a node give way after fewer rounds, whatever the clock says."""
    time_slice = runtime_of(node).time_slice
    time_slice._awaits = time_slice._awaits_left = AWAITS_PER_SLICE
