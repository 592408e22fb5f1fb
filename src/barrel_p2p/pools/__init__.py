"""``via("pool", name)``: any instance of a service. The instances are those of the registry.

calls            makes the calls of this node
retries          decides whether a request goes to another instance
second_attempts  retries a hedged call beside its first attempt
search           looks for an instance that this node doesn't know yet
directory        follows the instances, and probes those that are suspect
picker           chooses the instance for a call
refusals         keeps calls away from an instance that refuses them all
index            finds the instances with certain metadata
occupancy        tells at which instances a call would wait
open_calls       asks instances about slow calls, and moves those that wait
silence          finds the nodes with slow calls that answer nothing any more
moves            chooses the call that moves, and its new instance
wire             the messages for that
serving          answers them for the servers of this node
offers           offers those servers when they can serve
service          the resolver of the address
exported         makes the calls of Erlang and Elixir

``servers/pooled.py`` runs such a server.
"""
