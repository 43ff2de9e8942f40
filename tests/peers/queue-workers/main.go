// Queue-workers does with NATS JetStream or RabbitMQ what `flowstone bench queue` does with a backlog. It fills a new
// queue, and measures how long workers take to acknowledge each message by itself. It prints one JSON object.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	amqp "github.com/rabbitmq/amqp091-go"
)

const (
	name = "jobs"
	// Of this many messages that fill the queue, one waits for its acknowledgement.
	fillWindow = 2000
)

var (
	server  = flag.String("server", "", "address of the server")
	records = flag.Int("records", 100000, "number of messages")
	workers = flag.Int("workers", 4, "number of workers, each with its own connection")
	jobs    = flag.Int("jobs", 500, "unacknowledged messages of a worker")
	size    = flag.Int("size", 100, "bytes of a message")

	handled atomic.Int64
	done    = make(chan struct{})
)

func main() {
	flag.Parse()
	var took time.Duration
	switch flag.Arg(0) {
	case "nats":
		took = withNats()
	case "rabbitmq":
		took = withRabbitMQ()
	default:
		check(fmt.Errorf("expected `nats` or `rabbitmq`, got %q", flag.Args()))
	}
	check(json.NewEncoder(os.Stdout).Encode(map[string]any{"records": *records, "seconds": took.Seconds()}))
}

// Uses a pull consumer on a stream that keeps acknowledged messages, as a topic does.
func withNats() time.Duration {
	ctx, value := context.Background(), make([]byte, *size)
	connect := func() jetstream.JetStream {
		return must(jetstream.New(must(nats.Connect(*server)), jetstream.WithDefaultTimeout(time.Minute)))
	}
	js := connect()
	must(js.CreateStream(ctx, jetstream.StreamConfig{Name: name, Subjects: []string{name}}))
	for left := *records - 1; left >= 0; left-- {
		if left%fillWindow == 0 {
			must(js.Publish(ctx, name, value))
		} else {
			check(js.Conn().Publish(name, value))
		}
	}
	config := jetstream.ConsumerConfig{Durable: name, AckPolicy: jetstream.AckExplicitPolicy, MaxAckPending: *workers * *jobs}
	consumer := must(js.CreateConsumer(ctx, name, config))
	began := time.Now()
	for range *workers {
		work := func(message jetstream.Msg) { count(message.Ack()) }
		must(must(connect().Consumer(ctx, name, name)).Consume(work, jetstream.PullMaxMessages(*jobs)))
	}
	<-done
	for must(consumer.Info(ctx)).NumAckPending > 0 {
		time.Sleep(time.Millisecond)
	}
	took := time.Since(began)
	check(js.DeleteStream(ctx, name))
	return took
}

// Uses a quorum queue. RabbitMQ does not confirm acknowledgements, so the clock stops when the last one is sent.
func withRabbitMQ() time.Duration {
	connect := func() *amqp.Channel { return must(must(amqp.Dial("amqp://guest:guest@" + *server)).Channel()) }
	channel := connect()
	must(channel.QueueDeclare(name, true, false, false, false, amqp.Table{"x-queue-type": "quorum"}))
	check(channel.Confirm(false))
	message := amqp.Publishing{DeliveryMode: amqp.Persistent, Body: make([]byte, *size)}
	for left := *records - 1; left >= 0; left-- {
		confirmation := must(channel.PublishWithDeferredConfirm("", name, false, false, message))
		if left%fillWindow == 0 && !confirmation.Wait() {
			check(fmt.Errorf("RabbitMQ has refused a message"))
		}
	}
	began := time.Now()
	for range *workers {
		worker := connect()
		check(worker.Qos(*jobs, 0, false))
		deliveries := must(worker.Consume(name, "", false, false, false, false, nil))
		go func() {
			for delivery := range deliveries {
				count(delivery.Ack(false))
			}
		}()
	}
	<-done
	took := time.Since(began)
	must(channel.QueueDelete(name, false, false, false))
	return took
}

// Counts an acknowledgement that was sent.
func count(err error) {
	check(err)
	if handled.Add(1) == int64(*records) {
		close(done)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
