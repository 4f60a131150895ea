create trigger {trigger} after insert on {jobs} for each row execute function relay.shadow_job({adoption})
