"""Erlang terms and the external term format.

types      values that Python lacks, such as atoms and pids
maps       Erlang maps that no dict can hold
texts      binaries as ``str``
codec      terms to bytes and back
plans      how the codec treats the usual objects of a class
values     Python's own values as terms, and back: sets, Decimal, UUID
times      the same for dates and times
verbatim   those that remember how Elixir wrote them
arrays     the same for numpy
classes    the same for the classes that the program registers
models     the same for models of pydantic
changes    classes that change a field when it arrives
advice     what to do about a value that has no term
versions   structs of other versions of a class
unknown_fields  what such a struct has, and the class lacks
hints      the program's signatures and annotations
annotations  values get the types that the program declares
annotation_plans  the same for values that leave nothing to choose
refusals   ``Refused`` and its subclasses
stored     objects that a later version of the program reads
keys       terms as keys of replicated maps
node_name  the rules for node names
io_lib     terms and formats as text, like Erlang's io_lib
"""
