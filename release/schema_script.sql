-- The part of the shipped script that chooses the migrations. It runs under the lock of migrations, after the check of the
-- schema's owner. A schema of this version, or of a newer one, is left as it is.
declare
  v_from pg_catalog.int4 := 0;
begin
  if v_state.has_migrations then
    execute $applied$ select coalesce(max(version), 0) from (
{applied}
    ) applied (version, is_listed) $applied$ into v_from;
  end if;
{parts}
end;
