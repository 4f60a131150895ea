"""What all threads of the command `relay` share: the log, the terminal, timers, backoff, liveness and the shutdown."""
