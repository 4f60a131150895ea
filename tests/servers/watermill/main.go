// An application with Watermill's outbox in PostgreSQL. ../outboxes.py says what the commands do.
package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/ThreeDotsLabs/watermill"
	"github.com/ThreeDotsLabs/watermill-kafka/v3/pkg/kafka"
	outbox "github.com/ThreeDotsLabs/watermill-sql/v4/pkg/sql"
	"github.com/ThreeDotsLabs/watermill/components/forwarder"
	"github.com/ThreeDotsLabs/watermill/message"
	_ "github.com/jackc/pgx/v5/stdlib"
)

type event struct {
	Topic    string
	Payload  []byte
	Metadata map[string]string
}

type step struct {
	Transaction string
	Events      []event
	Commit      bool
}

var logger = watermill.NewStdLogger(false, false)

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func subscriber(db *sql.DB) *outbox.Subscriber {
	return must(outbox.NewSubscriber(outbox.BeginnerFromStdSQL(db), outbox.SubscriberConfig{
		SchemaAdapter:  outbox.DefaultPostgreSQLSchema{},
		OffsetsAdapter: outbox.DefaultPostgreSQLOffsetsAdapter{},
		PollInterval:   50 * time.Millisecond,
	}, logger))
}

func write(db *sql.DB) {
	config := outbox.PublisherConfig{SchemaAdapter: outbox.DefaultPostgreSQLSchema{}}
	open := map[string]*sql.Tx{}
	for input := json.NewDecoder(os.Stdin); input.More(); {
		var next step
		check(input.Decode(&next))
		if open[next.Transaction] == nil {
			open[next.Transaction] = must(db.Begin())
		}
		tx := open[next.Transaction]
		rows := must(outbox.NewPublisher(outbox.TxFromStdSQL(tx), config, logger))
		publisher := forwarder.NewPublisher(rows, forwarder.PublisherConfig{})
		for _, one := range next.Events {
			sent := message.NewMessage(watermill.NewUUID(), one.Payload)
			sent.Metadata = one.Metadata
			check(publisher.Publish(one.Topic, sent))
		}
		if next.Commit {
			check(tx.Commit())
			delete(open, next.Transaction)
		}
		fmt.Println("written")
	}
}

func keyOf(_ string, sent *message.Message) (string, error) {
	return sent.Metadata.Get("partition_key"), nil
}

func forward(db *sql.DB, brokers string, marshaler kafka.Marshaler) {
	config := kafka.PublisherConfig{Brokers: strings.Split(brokers, ","), Marshaler: marshaler}
	publisher := must(kafka.NewPublisher(config, logger))
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	check(must(forwarder.NewForwarder(subscriber(db), publisher, logger, forwarder.Config{})).Run(ctx))
}

func main() {
	db := must(sql.Open("pgx", os.Args[2]))
	switch os.Args[1] {
	case "create":
		check(subscriber(db).SubscribeInitialize("forwarder_topic"))
	case "write":
		write(db)
	case "forward":
		forward(db, os.Args[3], kafka.NewWithPartitioningMarshaler(keyOf))
	case "forward-without-keys":
		forward(db, os.Args[3], kafka.DefaultMarshaler{})
	}
}
