"""``Node``: starts the parts of the library and hands them out.

The modules that each phase passes:

    options:  config (files, variables and keywords) > node
    start:    program or client > node > core and upper (the two lists of services) > first_copy > ready_file
    stop:     node > stop (the steps and their deadline) > the services, and task_processes
"""
