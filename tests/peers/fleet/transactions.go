// Times transactions that write one record to every partition.

package main

import (
	"context"
	"crypto/rand"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// runTransactions begins each transaction when the last one is committed. A broker may write the markers after its
// answer to the commit. The next transaction then waits for them, so they count too.
func runTransactions(o order) figures {
	ctx := context.Background()
	// The default pause after CONCURRENT_TRANSACTIONS, 20 ms, would be most of a fast transaction.
	client := connect(kgo.TransactionalID(*topic), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ManualFlushing(),
		kgo.ConcurrentTransactionsBackoff(time.Millisecond))
	defer client.Close()
	value := make([]byte, o.Size)
	rand.Read(value)
	transact := func() {
		check(client.BeginTransaction())
		for _, record := range oneForEachPartition(*partitions, value) {
			client.Produce(ctx, record, func(_ *kgo.Record, err error) { check(err) })
		}
		check(client.Flush(ctx))
		check(client.EndTransaction(ctx, kgo.TryCommit))
	}
	// The first transaction of a cluster creates an internal topic.
	transact()
	var delays []time.Duration
	from, until := o.countedTime(time.Now())
	for began := time.Now(); began.Before(until); began = time.Now() {
		transact()
		if !began.Before(from) {
			delays = append(delays, time.Since(began))
		}
	}
	return figures{"p50": quantile(delays, 0.5), "p99": quantile(delays, 0.99)}
}
