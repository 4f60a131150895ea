drop trigger if exists {trigger} on {jobs}
