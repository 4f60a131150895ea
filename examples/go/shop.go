package shop

import (
	"context"
	"encoding/json"
	"strconv"

	"github.com/jackc/pgx/v5"
)

func Pay(ctx context.Context, tx pgx.Tx, id int) error {
	key := strconv.Itoa(id)
	if _, err := tx.Exec(ctx, "update orders set status = 'paid' where id = $1", id); err != nil {
		return err
	}
	if err := write(ctx, tx, "select relay.publish('order.paid', $1, key => $2)", map[string]int{"id": id}, key); err != nil {
		return err
	}
	enqueue := "select relay.enqueue('SendReceipt', $1, run_at => now() + interval '5 minutes', dedupe_key => $2)"
	return write(ctx, tx, enqueue, []int{id}, "receipt-"+key)
}

func write(ctx context.Context, tx pgx.Tx, query string, payload any, key string) error {
	text, err := json.Marshal(payload)
	if err == nil {
		_, err = tx.Exec(ctx, query, string(text), key)
	}
	return err
}
