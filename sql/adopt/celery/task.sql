-- Name, time and retries of the task in row j, for the other statements of this folder. They are cut out of the text as kombu
-- writes it, since a cast to json would fail for all rows where one is broken. For the same reason the day is added to the
-- first of its month. A time that cannot be read counts as now; it travels in the headers, so a worker still waits for it.
select coalesce(nullif(h.task, ''), 'unknown') as kind,
       case when h.eta ~ '^[1-9][0-9]{3}-(0[1-9]|1[0-2])-[0-3][0-9]T([01][0-9]|2[0-3])(:[0-5][0-9]){2}([.][0-9]{1,6})?[+-](0[0-9]|1[0-4]):[0-5][0-9]$'
            then overlay(h.eta placing '01' from 9)::timestamptz + (substr(h.eta, 9, 2)::integer - 1) * interval '24 h'
       end as run_at,
       case when h.retries = '0' then 0 when h.retries ~ '^[0-9]{1,9}$' then h.retries::integer else 0 end as attempts
  from (select split_part(split_part(j.payload, '"task": "', 2), '"', 1) as task,
               btrim(split_part(split_part(j.payload, '"eta": ', 2), ',', 1), '"') as eta,
               split_part(split_part(j.payload, '"retries": ', 2), ',', 1) as retries
        offset 0) h  -- each is cut out once
offset 0
