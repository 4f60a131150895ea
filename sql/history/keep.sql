select relay.keep_history()
