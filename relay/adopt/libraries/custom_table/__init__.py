"""The parts of `relay.adopt.libraries.table`, the adapter for a custom table."""
