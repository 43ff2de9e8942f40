// Waits for the committed results of a workload, checks them, and finds out when the last one was committed.
package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	lookEvery = 250 * time.Millisecond
	// Results are read only after this long without a commit, so that reading takes no time from the processor under test.
	quietTime = 2 * time.Second
	// The longest wait for records that are known to be committed.
	readTimeout = 30 * time.Second
)

type verdict struct {
	Done      int   `json:"done"`  // input records that the results account for
	Total     int   `json:"total"` // input records
	Missing   int   `json:"missing"`
	Committed int64 `json:"committed"` // timestamp of the marker that committed the last result; 0 without results
}

// judge returns when all results are committed, or after the deadline.
func judge(build func() workload, deadline time.Time) verdict {
	client := connect()
	defer client.Close()
	var work *workload
	results := reader{next: make([]int64, *partitions), awaitsMarker: make([]bool, *partitions)}
	ends, changed := stableOffsets(client), time.Now()
	for {
		time.Sleep(lookEvery)
		if now := stableOffsets(client); !slices.Equal(now, ends) {
			ends, changed = now, time.Now()
		}
		isLate := time.Now().After(deadline)
		if !isLate && (time.Since(changed) < quietTime || slices.Equal(ends, results.next)) {
			continue
		}
		if work == nil {
			built := build()
			work = &built
		}
		results.readTo(ends, work.accept)
		if done, missing := work.progress(); missing == 0 || isLate {
			return verdict{Done: done, Total: work.records, Missing: missing, Committed: results.committed}
		}
	}
}

// stableOffsets returns the last stable offset of each partition of the output.
func stableOffsets(client *kgo.Client) []int64 {
	asked := kmsg.NewListOffsetsRequestTopic()
	asked.Topic = topic("out")
	for partition := range int32(*partitions) {
		end := kmsg.NewListOffsetsRequestTopicPartition()
		end.Partition, end.Timestamp = partition, -1
		asked.Partitions = append(asked.Partitions, end)
	}
	request := kmsg.NewPtrListOffsetsRequest()
	request.IsolationLevel, request.Topics = 1, append(request.Topics, asked)
	answer, err := request.RequestWith(context.Background(), client)
	check(err)
	offsets := make([]int64, *partitions)
	for _, partition := range answer.Topics[0].Partitions {
		check(kerr.ErrorForCode(partition.ErrorCode))
		offsets[partition.Partition] = partition.Offset
	}
	return offsets
}

// reader reads the output in several steps, and is not connected between them. Its slices have one entry per partition.
type reader struct {
	next         []int64
	awaitsMarker []bool
	committed    int64
}

func (r *reader) readTo(ends []int64, accept func(key, value []byte) error) {
	starts := map[int32]kgo.Offset{}
	for partition, next := range r.next {
		starts[int32(partition)] = kgo.NewOffset().At(next)
	}
	client := connect(kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{topic("out"): starts}),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.KeepControlRecords(), kgo.FetchMaxWait(lookEvery))
	defer client.Close()
	for !slices.Equal(r.next, ends) {
		limited, cancel := context.WithTimeout(context.Background(), readTimeout)
		fetches := client.PollFetches(limited)
		cancel()
		check(fetches.Err())
		fetches.EachRecord(func(record *kgo.Record) {
			at := record.Partition
			r.next[at] = min(record.Offset+1, ends[at])
			switch {
			case record.Offset >= ends[at]:
			case !record.Attrs.IsControl():
				r.awaitsMarker[at] = true
				if err := accept(record.Key, record.Value); err != nil {
					check(fmt.Errorf("wrong result at %s/%d, offset %d, key %q, value %.100q: %w",
						record.Topic, at, record.Offset, record.Key, record.Value, err))
				}
			case r.awaitsMarker[at]:
				r.awaitsMarker[at], r.committed = false, max(r.committed, record.Timestamp.UnixMilli())
			}
		})
	}
}
