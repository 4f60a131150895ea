"""`relay cutover` and `relay verify`: `steps.py` changes a cut-over (read it first), `show.py` and `verify.py` look at
one, and `adoption.py` finds it for all of them.
"""
