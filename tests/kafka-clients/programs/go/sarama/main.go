// The common command line with sarama.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/IBM/sarama"

	"kafkaclients/cli"
)

func main() {
	sarama.Logger = log.Default()
	cli.Main(map[string]func(context.Context){"produce": produce, "stream": stream, "consume": consume, "copy": copyRecords})
}

func settings() *sarama.Config {
	config := sarama.NewConfig()
	config.Net.MaxOpenRequests = 1
	config.Producer.Idempotent = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Return.Successes = true
	// The default of 3 retries within 300 ms does not outlast an election.
	config.Producer.Retry.Max = 600
	config.Metadata.Retry.Max = 60
	cli.Check(config.Producer.Compression.UnmarshalText([]byte(cli.Option("codec"))))
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	config.Consumer.Offsets.AutoCommit.Interval = 200 * time.Millisecond
	config.Consumer.Group.Heartbeat.Interval = 500 * time.Millisecond
	if cli.Option("isolation") == "read_committed" {
		config.Consumer.IsolationLevel = sarama.ReadCommitted
	}
	return config
}

func message(topic string, key, value []byte) *sarama.ProducerMessage {
	return &sarama.ProducerMessage{
		Topic:   topic,
		Key:     sarama.ByteEncoder(key),
		Value:   sarama.ByteEncoder(value),
		Headers: []sarama.RecordHeader{{Key: []byte("origin"), Value: []byte("check")}},
	}
}

func produce(context.Context) {
	producer := cli.Must(sarama.NewSyncProducer(cli.Servers(), settings()))
	for line := range cli.Lines() {
		key, value, _ := strings.Cut(line, " ")
		partition, offset, err := producer.SendMessage(message(cli.Option("topic"), []byte(key), []byte(value)))
		cli.Check(err)
		fmt.Println("sent", partition, offset, key)
	}
	cli.Check(producer.Close())
}

// stream uses the asynchronous producer. Unlike the synchronous one, it has new records waiting during a retry.
func stream(context.Context) {
	producer := cli.Must(sarama.NewAsyncProducer(cli.Servers(), settings()))
	var reports sync.WaitGroup
	reports.Go(func() {
		for sent := range producer.Successes() {
			fmt.Println("sent", sent.Partition, sent.Offset, string(cli.Must(sent.Key.Encode())))
		}
	})
	reports.Go(func() {
		for failure := range producer.Errors() {
			fmt.Println("failed", string(cli.Must(failure.Msg.Key.Encode())), failure.Err)
		}
	})
	for key, value := range cli.Records() {
		producer.Input() <- message(cli.Option("topic"), key, value)
	}
	producer.AsyncClose()
	reports.Wait()
}

// handler is called for each partition that the member is assigned.
type handler func(sarama.ConsumerGroupSession, <-chan *sarama.ConsumerMessage)

func (handler) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (handler) Cleanup(sarama.ConsumerGroupSession) error { return nil }
func (handle handler) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	handle(session, claim.Messages())
	return nil
}

// runMember joins the group again after each rebalance or error, which sarama leaves to the application.
func runMember(ctx context.Context, handle handler) {
	group := cli.Must(sarama.NewConsumerGroup(cli.Servers(), cli.Option("group"), settings()))
	for ctx.Err() == nil {
		if err := group.Consume(ctx, []string{cli.Option("topic")}, handle); err != nil {
			log.Print(err)
			time.Sleep(100 * time.Millisecond)
		}
	}
	cli.Check(group.Close())
}

func consume(ctx context.Context) {
	runMember(ctx, func(session sarama.ConsumerGroupSession, records <-chan *sarama.ConsumerMessage) {
		for record := range records {
			fmt.Println("record", record.Partition, record.Offset, string(record.Key), string(record.Value))
			session.MarkMessage(record, "")
		}
	})
}

// sendAll sends the records together. Version 1.45 gets them one at a time: after a broken connection it can reorder
// them, and then fails its own assertion "message out of sequence added to a batch".
func sendAll(producer sarama.SyncProducer, records []*sarama.ProducerMessage) {
	build, _ := debug.ReadBuildInfo()
	size := len(records)
	if strings.Contains(build.String(), "/sarama\tv1.45.") {
		size = 1
	}
	for some := range slices.Chunk(records, size) {
		cli.Check(producer.SendMessages(some))
	}
}

func copyRecords(ctx context.Context) {
	config := settings()
	config.Producer.Transaction.ID = cli.Option("id")
	producer, err := sarama.NewSyncProducer(cli.Servers(), config)
	// Version 1.45 does not wait until the coordinator has aborted the transaction of a predecessor.
	for errors.Is(err, sarama.ErrConcurrentTransactions) {
		time.Sleep(100 * time.Millisecond)
		producer, err = sarama.NewSyncProducer(cli.Servers(), config)
	}
	cli.Check(err)
	ctx, leave := context.WithCancel(ctx)
	runMember(ctx, func(_ sarama.ConsumerGroupSession, incoming <-chan *sarama.ConsumerMessage) {
		defer leave()
		var records []*sarama.ConsumerMessage
		for command := range cli.Lines() {
			switch command {
			case "begin":
				for len(records) < cli.RecordsPerTransaction {
					records = append(records, <-incoming)
				}
				var copies []*sarama.ProducerMessage
				for _, record := range records {
					copies = append(copies, message(cli.Option("to"), record.Key, record.Value))
				}
				cli.Check(producer.BeginTxn())
				sendAll(producer, copies)
				cli.Check(producer.AddMessageToTxn(records[len(records)-1], cli.Option("group"), nil))
			case "commit":
				cli.Check(producer.CommitTxn())
				records = nil
			default:
				cli.Check(producer.AbortTxn())
			}
			fmt.Println("done")
		}
	})
	cli.Check(producer.Close())
}
