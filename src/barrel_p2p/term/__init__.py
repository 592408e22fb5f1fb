"""Erlang terms and the external term format.

The extension encodes what Erlang has too, such as the classes in types and maps. Other values pass these modules:

    send:     codec > plans, for the usual objects of a class, or else values > times, arrays, classes or models
    arrive:   codec > plans or values > versions, if the class has changed > annotations (the declared types)
    store:    stored > as above, with a trailer for a later version of the program
    compare:  keys > codec
    measure:  size > codec, with measuring (runs no ``dump`` of the program)
"""
