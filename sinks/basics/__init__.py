"""The lowest layer of `sinks`: small tools that know no sink, and need only the standard library."""
