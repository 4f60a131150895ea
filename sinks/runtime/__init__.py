"""The runtime for sinks' calls in a relay process: the scheduler, the threads and the export of spans."""
