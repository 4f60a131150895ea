select destination, min(created_at) from delivered where destination <> '' group by destination
