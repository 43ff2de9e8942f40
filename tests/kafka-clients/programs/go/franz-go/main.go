// The common command line with franz-go.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"kafkaclients/cli"
)

var codecs = map[string]kgo.CompressionCodec{
	"none":   kgo.NoCompression(),
	"gzip":   kgo.GzipCompression(),
	"snappy": kgo.SnappyCompression(),
	"lz4":    kgo.Lz4Compression(),
	"zstd":   kgo.ZstdCompression(),
}

var balancers = map[string]kgo.GroupBalancer{
	"range":              kgo.RangeBalancer(),
	"cooperative-sticky": kgo.CooperativeStickyBalancer(),
}

func main() {
	cli.Main(map[string]func(context.Context){
		"produce": produce, "consume": consume, "own": own, "copy": copyRecords,
		"accept": accept, "work": work, "end": end,
	})
}

func settings(more ...kgo.Opt) []kgo.Opt {
	return append(more,
		kgo.SeedBrokers(cli.Servers()...),
		// A broker that stops can close a new connection. By default the client takes that for a missing login.
		kgo.AlwaysRetryEOF(),
		kgo.MetadataMinAge(500*time.Millisecond),
		kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelInfo, nil)))
}

func memberSettings(more ...kgo.Opt) []kgo.Opt {
	if cli.Option("isolation") == "read_committed" {
		more = append(more, kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	}
	if cli.Option("protocol") == "consumer" {
		more = append(more, kgo.ServerSideBalancer())
	}
	return append(settings(more...),
		kgo.ConsumerGroup(cli.Option("group")),
		kgo.ConsumeTopics(cli.Option("topic")),
		kgo.FetchMaxWait(500*time.Millisecond),
		kgo.SessionTimeout(10*time.Second),
		kgo.HeartbeatInterval(500*time.Millisecond))
}

func produce(ctx context.Context) {
	client := cli.Must(kgo.NewClient(settings(kgo.ProducerBatchCompression(codecs[cli.Option("codec")]))...))
	headers := []kgo.RecordHeader{{Key: "origin", Value: []byte("check")}}
	for line := range cli.Lines() {
		key, value, _ := strings.Cut(line, " ")
		record := &kgo.Record{Topic: cli.Option("topic"), Key: []byte(key), Value: []byte(value), Headers: headers}
		client.Produce(ctx, record, func(sent *kgo.Record, err error) {
			cli.Check(err)
			fmt.Println("sent", sent.Partition, sent.Offset, key)
		})
	}
	cli.Check(client.Flush(ctx))
	client.Close()
}

func consume(ctx context.Context) {
	client := cli.Must(kgo.NewClient(memberSettings(kgo.AutoCommitInterval(200 * time.Millisecond))...))
	for ctx.Err() == nil {
		for _, record := range checked(client.PollFetches(ctx)) {
			fmt.Println("record", record.Partition, record.Offset, string(record.Key), string(record.Value))
		}
	}
	client.Close()
}

func own(ctx context.Context) {
	reporter := func(change string) func(context.Context, *kgo.Client, map[string][]int32) {
		return func(_ context.Context, _ *kgo.Client, partitions map[string][]int32) {
			words := []any{change, time.Now().UnixMicro()}
			for _, partition := range partitions[cli.Option("topic")] {
				words = append(words, partition)
			}
			fmt.Println(words...)
		}
	}
	options := memberSettings(
		kgo.OnPartitionsAssigned(reporter("took")),
		kgo.OnPartitionsRevoked(reporter("gave")),
		kgo.OnPartitionsLost(reporter("lost")))
	if cli.Option("protocol") == "classic" {
		options = append(options,
			kgo.Balancers(balancers[cli.Option("partition.assignment.strategy")]),
			kgo.SessionTimeout(cli.Must(time.ParseDuration(cli.Option("session.timeout.ms")+"ms"))))
	}
	client := cli.Must(kgo.NewClient(options...))
	for ctx.Err() == nil {
		checked(client.PollFetches(ctx))
	}
	client.Close()
}

// checked returns the records. It accepts the end of a group session, because the client joins again by itself.
func checked(fetches kgo.Fetches) []*kgo.Record {
	fetches.EachError(func(_ string, _ int32, err error) {
		var session *kgo.ErrGroupSession
		if !errors.Is(err, context.Canceled) && !errors.As(err, &session) {
			log.Panic(err)
		}
	})
	return fetches.Records()
}

// copyRecords leaves the offsets to the session, which commits them with a transaction and rewinds after an abort.
func copyRecords(ctx context.Context) {
	session := cli.Must(kgo.NewGroupTransactSession(memberSettings(kgo.TransactionalID(cli.Option("id")))...))
	for command := range cli.Lines() {
		if command == "begin" {
			cli.Check(session.Begin())
			var copies []*kgo.Record
			for len(copies) < cli.RecordsPerTransaction {
				for _, record := range checked(session.PollRecords(ctx, 1)) {
					copies = append(copies, &kgo.Record{Topic: cli.Option("to"), Key: record.Key, Value: record.Value})
				}
			}
			cli.Check(session.ProduceSync(ctx, copies...).FirstErr())
		} else if commit := command == "commit"; cli.Must(session.End(ctx, kgo.TransactionEndTry(commit))) != commit {
			log.Panic("the transaction was aborted")
		}
		fmt.Println("done")
	}
	session.Close()
}
