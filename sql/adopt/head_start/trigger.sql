create trigger {trigger} before insert on {jobs} for each row execute function {function}()
