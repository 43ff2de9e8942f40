package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"kafkaclients/cli"
)

func shareConsumer(more ...kgo.Opt) *kgo.Client {
	return cli.Must(kgo.NewClient(append(more,
		kgo.SeedBrokers(cli.Servers()...),
		// See `settings`.
		kgo.AlwaysRetryEOF(),
		kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelInfo, nil)),
		kgo.ShareGroup(cli.Option("group")),
		kgo.ConsumeTopics(cli.Option("topic")))...))
}

func accept(ctx context.Context) {
	client := shareConsumer()
	for ctx.Err() == nil {
		for _, record := range checked(client.PollFetches(ctx)) {
			fmt.Println("record", record.Partition, record.Offset, string(record.Key), string(record.Value))
		}
	}
	// Closing alone would release the records of the last poll.
	client.MarkAcks(kgo.AckAccept)
	client.Close()
}

func work(ctx context.Context) {
	// Whether all acknowledgements since the last poll have succeeded, by partition.
	var succeeded sync.Map
	client := shareConsumer(kgo.ShareAckCallback(func(_ *kgo.Client, results kgo.ShareAckResults) {
		for _, result := range results {
			if result.Err == nil {
				succeeded.LoadOrStore(result.Partition, true)
			} else {
				log.Println("acknowledgement failed:", result.Partition, result.Err)
				succeeded.Store(result.Partition, false)
			}
		}
	}))
	for ctx.Err() == nil {
		records := checked(client.PollFetches(ctx))
		succeeded.Clear()
		for _, record := range records {
			fmt.Println("job", record.Partition, record.Offset, record.DeliveryCount(), time.Now().UnixMilli())
		}
		time.Sleep(milliseconds("pause"))
		for _, record := range records {
			if string(record.Value) == "renew" {
				hold(client, record)
			}
			record.Ack(outcome(record))
		}
		cli.Check(client.FlushAcks(context.Background()))
		for _, record := range records {
			if ok, _ := succeeded.Load(record.Partition); ok == true && outcome(record) == kgo.AckAccept {
				fmt.Println("confirmed", record.Partition, record.Offset)
			}
		}
	}
	client.Close()
}

func end(ctx context.Context) {
	for ctx.Err() == nil {
		client := shareConsumer()
		workUntilEnd(ctx, client)
		client.Close()
	}
}

func workUntilEnd(ctx context.Context, client *kgo.Client) {
	left := cli.Must(strconv.Atoi(cli.Option("jobs")))
	for ctx.Err() == nil {
		for _, record := range checked(client.PollFetches(ctx)) {
			if string(record.Value) == "poison" || left == 0 {
				fmt.Println("ended", string(record.Value))
				switch cli.Option("by") {
				case "crash":
					os.Exit(3)
				case "release":
					record.Ack(kgo.AckRelease)
				}
				return
			}
			left--
			fmt.Println("ran", string(record.Value))
			record.Ack(kgo.AckAccept)
		}
	}
}

func hold(client *kgo.Client, record *kgo.Record) {
	for end := time.Now().Add(milliseconds("hold")); time.Now().Before(end); time.Sleep(milliseconds("pause")) {
		record.Ack(kgo.AckRenew)
		cli.Check(client.FlushAcks(context.Background()))
	}
}

func outcome(record *kgo.Record) kgo.AckStatus {
	switch value := string(record.Value); {
	case value == "reject":
		return kgo.AckReject
	case value == "release", value == "retry" && record.DeliveryCount() == 1:
		return kgo.AckRelease
	}
	return kgo.AckAccept
}

func milliseconds(option string) time.Duration {
	return time.Duration(cli.Must(strconv.Atoi(cli.Option(option)))) * time.Millisecond
}
