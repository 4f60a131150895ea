"""The parts of the contract between the relay and a sink that have no public module. Read `sinks/base.py` first."""
