"""What runs the calls of sinks in a relay process: the scheduler, the threads, and the export of their spans."""
