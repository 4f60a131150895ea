-- Gives relays a head start: a new job of their share that is due gets a time a few seconds ahead, which relays know.
-- It runs as the producer. If anything fails, such as reading relay.head_starts, the job stays as it is.
declare
  v_share smallint;
  v_end timestamptz;
begin
  select h.share, h.ends[1] into v_share, v_end from relay.head_starts h where h.adoption = %(adoption)s;
  if v_end > clock_timestamp() and v_end <= clock_timestamp() + %(seconds)s * interval '1 s'
     and current_setting('relay.rolling_back', true) is distinct from 'on' then
    if exists (select from (
{sample}
               ) s
                where (s.run_at is null or s.run_at <= clock_timestamp()) and relay.bucket_of(s.key, s.id, null) < v_share) then
      if %(zone)s::text is null then
        new.{column} := v_end;
      else
        new.{column} := v_end at time zone %(zone)s::text;
      end if;
    end if;
  end if;
  return new;
exception
  when others then
    return new;
end
