(select new.*)
