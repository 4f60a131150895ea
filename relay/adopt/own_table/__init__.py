"""The parts of the adapter for a table of your own, `relay.adopt.libraries.table`, and the draft of its section."""
