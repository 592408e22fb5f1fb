"""Shares global names with nodes of the Erlang library (``erlang_global``), without a mesh among the Python nodes.

Each Python member has a channel to each Erlang member anyway. A node that uses global names makes itself *known* to the
Erlang nodes, so they lock it and send it their changes. It makes its own changes under the lock of all Erlang nodes.

So a node learns the names of Erlang's processes only from Erlang nodes, and those of Python members only by
``members``. Members without the option never hear of Erlang's names.
"""
