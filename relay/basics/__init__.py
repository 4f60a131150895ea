"""Tools that need only the standard library, so that writers and sinks can use them too.

They cannot be in `sinks`, because a writer's application may have a module of that name.
"""
