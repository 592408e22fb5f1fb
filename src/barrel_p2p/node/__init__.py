"""``Node``: starts the parts of the library and hands them out.

The modules that each phase passes:

    options:  config (files, variables and keywords) > node
    start:    program or client > node > services (the list of all parts) > first_copy > ready_file
    stop:     node > stop (the steps and their deadline) > the services, and task_processes
"""
