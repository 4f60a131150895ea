"""What a relay process and the application's code in it have to share: the main thread, signals, and the shutdown."""
