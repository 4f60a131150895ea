select h.id from relay.handovers h order by h.id
