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
