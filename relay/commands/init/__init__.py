"""`relay init`, and the setup that other commands and containers share with it.

These modules ask and print. The decisions are made in `relay.adopt.bridge`.
"""
