-- Channel._get locks the row that it fetches, but without "skip locked": its workers wait for these rows.
{peek}
     for update of j skip locked
