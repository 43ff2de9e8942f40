// Fleet loads a Kafka endpoint as a company's services do: many producers, keyed records over many partitions, a steady
// rate, and a consumer group that follows. With -load, it runs one of the everyday loads instead.
//
// It prints {"ready": UNIX_SECONDS} once every partition has stored a record and the group has formed. It then reads
// orders, one JSON object per line, and answers each with one line of figures. Its clients stay connected in between.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

var (
	servers    = flag.String("servers", "", "bootstrap servers, separated by commas")
	topic      = flag.String("topic", "fleet", "name of the topic and of the group")
	create     = flag.Bool("create", true, "whether to create the topic")
	partitions = flag.Int("partitions", 100, "partitions of the topic")
	replicas   = flag.Int("replicas", 1, "replicas of each partition")
	config     = flag.String("config", "", "one topic setting, KEY=VALUE")
	producers  = flag.Int("producers", 10, "producers, each with its own connections")
	consumers  = flag.Int("consumers", 2, "members of the group")
	lingerFor  = flag.Duration("linger", linger, "time for which each of these producers gathers a batch")
	everyday   = flag.String("load", "", "an everyday load, which has its own partitions and clients")
)

// Time between two attempts while waiting. It limits how exactly a broker's start is timed.
const pause = 20 * time.Millisecond

// retrySoon has the options of a client that waits for a new topic or coordinator, or for a broker's start.
var retrySoon = []kgo.Opt{kgo.MetadataMinAge(pause), kgo.RetryBackoffFn(func(int) time.Duration { return pause }),
	kgo.UnknownTopicRetries(-1), kgo.RequestRetries(10_000)}

// order asks for one run. Its first LeadIn seconds do not count, and the next Seconds do.
type order struct {
	Transactions    bool // one transaction after the other, in place of Rate records per second
	Rate            int
	Size            int // bytes of a value, at least 8
	LeadIn, Seconds float64
}

// countedTime returns when the counted time of a run begins and ends.
func (o order) countedTime(start time.Time) (from, until time.Time) {
	from = start.Add(time.Duration(o.LeadIn * float64(time.Second)))
	return from, from.Add(time.Duration(o.Seconds * float64(time.Second)))
}

type figures map[string]float64

func main() {
	flag.Parse()
	answers, orders := json.NewEncoder(os.Stdout), json.NewDecoder(os.Stdin)
	run := prepare()
	check(answers.Encode(figures{"ready": float64(time.Now().UnixMicro()) / 1e6}))
	for {
		var next order
		err := orders.Decode(&next)
		if err == io.EOF {
			return
		}
		check(err)
		if next.Transactions {
			check(answers.Encode(runTransactions(next)))
		} else {
			check(answers.Encode(run(next)))
		}
	}
}

// prepare connects the clients of the chosen load, and returns the function that runs it.
func prepare() func(order) figures {
	if *everyday == "" {
		writeToEachPartition()
		return newSteadyLoad().run
	}
	newLoad, known := everydayLoads[*everyday]
	if !known {
		check(fmt.Errorf("no load is named %q; everyday.go has them", *everyday))
	}
	return newLoad().run
}

// writeToEachPartition returns when all partitions serve. Without -create, the brokers need not be running yet.
func writeToEachPartition() {
	client := connect(append(retrySoon, kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.DisableIdempotentWrite(),
		kgo.ProducerLinger(0))...)
	defer client.Close()
	if *create {
		createTopic(client, *topic, *partitions)
	}
	check(client.ProduceSync(context.Background(), oneForEachPartition(*partitions, make([]byte, 8))...).FirstErr())
}

func oneForEachPartition(partitions int, value []byte) (records []*kgo.Record) {
	for partition := range int32(partitions) {
		records = append(records, &kgo.Record{Partition: partition, Value: value})
	}
	return records
}

func connect(options ...kgo.Opt) *kgo.Client {
	usual := []kgo.Opt{kgo.SeedBrokers(strings.Split(*servers, ",")...), kgo.DefaultProduceTopic(*topic),
		kgo.ProducerBatchCompression(kgo.NoCompression())}
	client, err := kgo.NewClient(slices.Concat(usual, loginOptions(), options)...)
	check(err)
	return client
}

func check(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "fleet:", err)
		os.Exit(1)
	}
}
