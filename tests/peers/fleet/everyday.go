// The everyday loads: what applications do all day. Each has its own topic and clients.

package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	valueBytes = 500
	// Clients of the crowd that connect at the same time.
	connectingMax = 20
	// Time in which a client of the crowd must store its first record.
	connectMax = 10 * time.Second
)

// Each function returns when all its clients have done a first piece of work.
var everydayLoads = map[string]func() work{
	"requests":     requests,
	"commits":      commits,
	"transactions": smallTransactions,
	"fan-out":      fanOut,
	"crowd":        crowd,
	"compressed":   compressed,
	"monitor":      monitor,
	"test-suite":   testSuite,
}

// requests has 16 request handlers. Each writes one record, and waits for the answer.
func requests() work {
	newTopic(*topic, 24)
	return inLoops(16, func(int32) func() {
		client := application()
		return func() { check(client.ProduceSync(context.Background(), keyed(time.Now())).FirstErr()) }
	})
}

// commits has 16 consumers of one group. Each commits one offset after the other.
func commits() work {
	id := newTopic(*topic, 16)
	return inLoops(16, func(partition int32) func() {
		client, offset := application(), int64(0)
		return func() {
			offset++
			commitOffset(client, id, partition, offset)
		}
	})
}

// smallTransactions has 8 programs. Each commits transactions of three records.
func smallTransactions() work {
	newTopic(*topic, 24)
	return inLoops(8, func(number int32) func() {
		client := application(kgo.TransactionalID(fmt.Sprint(*topic, "-", number)))
		return func() {
			ctx, now := context.Background(), time.Now()
			check(client.BeginTransaction())
			check(client.ProduceSync(ctx, keyed(now), keyed(now), keyed(now)).FirstErr())
			check(client.EndTransaction(ctx, kgo.TryCommit))
		}
	})
}

// fanOut has 40 groups that read the same 200 records per second. A piece of work ends when a group has the record.
func fanOut() work {
	const groups = 40
	newTopic(*topic, 12)
	var joined sync.WaitGroup
	for number := range groups {
		// The session outlasts the time for which this program is suspended.
		client := application(kgo.ConsumerGroup(fmt.Sprint(*topic, "-", number)), kgo.ConsumeTopics(*topic),
			kgo.SessionTimeout(5*time.Minute))
		joined.Go(func() {
			awaitRecord(client)
			go func() {
				for {
					client.PollFetches(context.Background()).EachRecord(finished.add)
				}
			}()
		})
	}
	joined.Wait()
	producer := application()
	return paced(200, groups, func(due time.Time) {
		producer.Produce(context.Background(), keyed(due), func(_ *kgo.Record, err error) { check(err) })
	})
}

// crowd has 3000 devices that stay connected, and write 1500 records per second together.
func crowd() work {
	newTopic(*topic, 48)
	devices := make([]*kgo.Client, 3000)
	var connected sync.WaitGroup
	for first := range connectingMax {
		connected.Go(func() {
			for number := first; number < len(devices); number += connectingMax {
				devices[number] = connectDevice(number)
			}
		})
	}
	connected.Wait()
	sent := 0
	return paced(1500, 1, func(due time.Time) {
		sent++
		devices[sent%len(devices)].Produce(context.Background(), keyed(due), whenAcknowledged(due))
	})
}

func connectDevice(number int) *kgo.Client {
	// A client that is refused tries again without end.
	defer time.AfterFunc(connectMax, func() {
		check(fmt.Errorf("client %d has stored no record in %v; see the broker's limits on connections", number, connectMax))
	}).Stop()
	client := application()
	check(client.ProduceSync(context.Background(), keyed(time.Now())).FirstErr())
	return client
}

// compressed writes 50 000 events per second as JSON, in batches that zstd compresses.
func compressed() work {
	const burst = 1000
	newTopic(*topic, 4)
	client := application(kgo.ProducerBatchCompression(kgo.ZstdCompression()), kgo.ProducerLinger(linger))
	return paced(50, burst, func(due time.Time) {
		finish := whenAcknowledged(due)
		for range burst {
			client.Produce(context.Background(), &kgo.Record{Value: event()}, finish)
		}
	})
}

// monitor asks for the metadata and the end offsets of 1000 partitions, as an exporter of lags does.
func monitor() work {
	const partitions = 1000
	newTopic(*topic, partitions)
	return inLoops(1, func(int32) func() {
		client := application()
		return func() { askForEnds(client, partitions) }
	})
}

// testSuite creates a topic, writes to it, and reads it in a new group, again and again.
func testSuite() work {
	return inLoops(1, func(int32) func() {
		number := 0
		return func() {
			number++
			name := fmt.Sprint(*topic, "-", number)
			newTopic(name, 3)
			client := application(kgo.ConsumerGroup(name), kgo.ConsumeTopics(name), kgo.FetchMaxWait(100*time.Millisecond))
			defer client.Close()
			awaitRecord(client)
		}
	})
}

// application returns a client that does not linger, retries soon, and keeps its idle connections.
func application(options ...kgo.Opt) *kgo.Client {
	usual := []kgo.Opt{kgo.ProducerLinger(0), kgo.ConnIdleTimeout(10 * time.Minute)}
	return connect(append(append(usual, retrySoon...), options...)...)
}

// newTopic returns the topic's id when each partition has stored a record.
func newTopic(name string, partitions int) [16]byte {
	client := application(kgo.DefaultProduceTopic(name), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	defer client.Close()
	id := createTopic(client, name, partitions)
	check(client.ProduceSync(context.Background(), oneForEachPartition(partitions, make([]byte, 8))...).FirstErr())
	return id
}

func awaitRecord(client *kgo.Client) {
	for client.PollFetches(context.Background()).NumRecords() == 0 {
	}
}

// keyed returns a record with a random key. Its value begins with the time at which it was due.
func keyed(due time.Time) *kgo.Record {
	value := make([]byte, valueBytes)
	binary.BigEndian.PutUint64(value, uint64(due.UnixNano()))
	return &kgo.Record{Key: binary.BigEndian.AppendUint64(nil, rand.Uint64()), Value: value}
}

func event() []byte {
	return fmt.Appendf(nil, `{"user":"user-%d","page":"/shop/items/%d","status":200,"millis":%d,"agent":"a browser of the usual kind","session":"%x"}`,
		rand.Intn(100_000), rand.Intn(5000), rand.Intn(900), rand.Uint64())
}
