-- Corrections of the safe defaults.

-- This function has gained an argument. An upgrade from before schema 52 lacks it.
do $drops$
begin
  if to_regprocedure('relay.drop_later_duplicates(text, text, text, bigint)') is not null then
    drop function relay.drop_later_duplicates(text, text, text, bigint);
  end if;
end
$drops$;
