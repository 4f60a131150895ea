"""Tools that need only the standard library, so that writers and sinks can use them too.

These tools cannot be in `sinks`, because a writer's application may have its own module of that name.
"""
