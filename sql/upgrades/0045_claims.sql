-- New claim functions.

-- The functions are installed here.

-- A role that claims with individual grants keeps claiming. Which of these functions exist depends on the schema that the upgrade began with.
do $$
declare
  v_role regrole;
begin
  for v_role in
    select distinct g.grantee from pg_proc p cross join aclexplode(p.proacl) g
     where p.pronamespace = 'relay'::regnamespace and p.proname in ('claimed_since', 'claim_rows', 'claim_shards')
       and g.grantee not in (0, p.proowner)
  loop
    execute format('grant execute on function relay.take_rows, relay.take_shards, relay.shards_if_running, relay.first_prioritized,'
                   ' relay.weight_of, relay.cut_by_size, relay.common_length, relay.holds_of, relay.send_limit, relay.read_batch,'
                   ' relay.size_of, relay.settle_delivered, relay.shard_of, relay.returned_after, relay.first_stuck_keys,'
                   ' relay.take_allowance to %s', v_role);
  end loop;
end
$$;
