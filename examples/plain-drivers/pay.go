package main

import (
	"context"
	"log"
	"os"
	"strconv"

	"github.com/jackc/pgx/v5"
)

func pay(ctx context.Context, conn *pgx.Conn, id int) error {
	return pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, "update orders set status = 'paid' where id = $1", id); err != nil {
			return err
		}
		publish := "select relay.publish('order.paid', $1, key => $2)"
		if _, err := tx.Exec(ctx, publish, map[string]any{"id": id}, strconv.Itoa(id)); err != nil {
			return err
		}
		enqueue := "select relay.enqueue('SendReceipt', $1, run_at => now() + interval '5 minutes', dedupe_key => $2)"
		_, err := tx.Exec(ctx, enqueue, []any{id}, "receipt-"+strconv.Itoa(id))
		return err
	})
}

func main() {
	ctx := context.Background()
	conn, err := pgx.Connect(ctx, os.Getenv("DATABASE_URL"))
	if err != nil {
		log.Fatal(err)
	}
	defer conn.Close(ctx)
	if err := pay(ctx, conn, 42); err != nil {
		log.Fatal(err)
	}
}
