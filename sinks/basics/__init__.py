"""The lowest layer of `sinks`: small utilities that depend on no sink, and need only the standard library."""
