package shop

import (
	"os"
	"slices"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/pressly/goose/v3"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func expectMessages(t *testing.T, tx pgx.Tx, want ...string) {
	t.Helper()
	rows, _ := tx.Query(t.Context(), "select concat_ws(' ', kind, key, payload) from relay.outbox order by id")
	got, err := pgx.CollectRows(rows, pgx.RowTo[string])
	must(t, err)
	if !slices.Equal(got, want) {
		t.Fatalf("got %q, want %q", got, want)
	}
}

func TestAPaymentIsAnnouncedUnlessItIsRolledBack(t *testing.T) {
	ctx := t.Context()
	pool, err := pgxpool.New(ctx, os.Getenv("TEST_DATABASE_URL"))
	must(t, err)
	defer pool.Close()
	must(t, goose.Up(stdlib.OpenDBFromPool(pool), "migrations"))
	tx, err := pool.Begin(ctx)
	must(t, err)
	defer tx.Rollback(ctx)

	payment, err := tx.Begin(ctx)
	must(t, err)
	must(t, Pay(ctx, payment, 42))
	expectMessages(t, tx, `order.paid 42 {"id":42}`, "SendReceipt [42]")

	must(t, payment.Rollback(ctx))
	expectMessages(t, tx)
}
