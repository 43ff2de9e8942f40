// Sends keyed records at a steady rate, and times their acknowledgement and their arrival at the group.

package main

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	// The default of Kafka 4.
	linger = 5 * time.Millisecond
	// Unacknowledged records of all producers together. One more ends the program with an error.
	bufferedMax = 500_000
	// Time after a run's end in which all its records must arrive.
	drainMax = 90 * time.Second
)

type steadyLoad struct {
	producers          []*kgo.Client
	acknowledged, read arrivals
}

// newSteadyLoad returns when each member of the group has its share of the partitions.
func newSteadyLoad() *steadyLoad {
	load := &steadyLoad{}
	for range *producers {
		load.producers = append(load.producers, connect(kgo.ProducerLinger(*lingerFor), kgo.MaxBufferedRecords(bufferedMax / *producers)))
	}
	owned := make([]atomic.Int64, *consumers)
	for member := range owned {
		go load.follow(&owned[member])
	}
	for member := range owned {
		for owned[member].Load() < int64(*partitions / *consumers) {
			time.Sleep(pause)
		}
	}
	return load
}

// follow reads as one member of the group, and keeps the number of its partitions in owned.
func (load *steadyLoad) follow(owned *atomic.Int64) {
	count := func(sign int) func(context.Context, *kgo.Client, map[string][]int32) {
		return func(_ context.Context, _ *kgo.Client, changed map[string][]int32) {
			owned.Add(int64(sign * len(changed[*topic])))
		}
	}
	// A member learns of a rebalance from its heartbeat, so frequent ones let the group form sooner.
	// The session outlasts the time for which this program is suspended.
	client := connect(kgo.ConsumerGroup(*topic), kgo.ConsumeTopics(*topic), kgo.FetchMaxWait(500*time.Millisecond),
		kgo.HeartbeatInterval(500*time.Millisecond), kgo.SessionTimeout(5*time.Minute),
		kgo.OnPartitionsAssigned(count(1)), kgo.OnPartitionsRevoked(count(-1)))
	for {
		client.PollFetches(context.Background()).EachRecord(load.read.add)
	}
}

// run returns when all its records have arrived, so that no backlog disturbs the next measurement.
func (load *steadyLoad) run(o order) figures {
	filler := make([]byte, o.Size)
	rand.Read(filler)
	start := time.Now()
	from, until := o.countedTime(start)
	load.acknowledged.begin(from, until)
	load.read.begin(from, until)
	done := func(record *kgo.Record, err error) {
		check(err)
		load.acknowledged.add(record)
	}
	sent := 0
	for due := start; due.Before(until); due = start.Add(time.Duration(sent) * time.Second / time.Duration(o.Rate)) {
		time.Sleep(time.Until(due))
		key, value := binary.BigEndian.AppendUint64(nil, uint64(sent)), slices.Clone(filler)
		binary.BigEndian.PutUint64(value, uint64(due.UnixNano()))
		load.producers[sent%len(load.producers)].TryProduce(context.Background(), &kgo.Record{Key: key, Value: value}, done)
		sent++
	}
	acknowledged := load.acknowledged.await(sent)
	result := figures{"acknowledged p50": quantile(acknowledged.delays, 0.5), "acknowledged p99": quantile(acknowledged.delays, 0.99)}
	if *consumers > 0 {
		read := load.read.await(sent)
		result["read p50"], result["read p99"] = quantile(read.delays, 0.5), quantile(read.delays, 0.99)
		result["kept up"] = float64(read.inCountedTime) / float64(len(read.delays))
	}
	return result
}

// tally is what has arrived of one run.
type tally struct {
	all, inCountedTime int
	// One for each record that was due in the counted time. It begins when the record was due, so a stall is not hidden.
	delays []time.Duration
}

// arrivals lets the clients' threads add to a tally.
type arrivals struct {
	sync.Mutex
	from, until time.Time
	tally       tally
}

func (a *arrivals) begin(from, until time.Time) {
	a.Lock()
	defer a.Unlock()
	a.from, a.until, a.tally = from, until, tally{}
}

func (a *arrivals) add(record *kgo.Record) {
	// Only the records with keys begin with the time at which they were due.
	if record.Key != nil {
		a.addDue(time.Unix(0, int64(binary.BigEndian.Uint64(record.Value))))
	}
}

func (a *arrivals) addDue(due time.Time) {
	now := time.Now()
	a.Lock()
	defer a.Unlock()
	a.tally.all++
	if !now.Before(a.from) && now.Before(a.until) {
		a.tally.inCountedTime++
	}
	if !due.Before(a.from) {
		a.tally.delays = append(a.tally.delays, now.Sub(due))
	}
}

// await returns the tally once this many records have arrived.
func (a *arrivals) await(records int) tally {
	for time.Since(a.until) < drainMax {
		a.Lock()
		now := a.tally
		a.Unlock()
		if now.all >= records {
			return now
		}
		time.Sleep(pause)
	}
	check(errors.New("records are missing " + drainMax.String() + " after the last one was sent"))
	return tally{}
}

// quantile returns milliseconds.
func quantile(delays []time.Duration, share float64) float64 {
	if len(delays) == 0 {
		check(errors.New("nothing began in the counted time; count for longer"))
	}
	return slices.Sorted(slices.Values(delays))[int(share*float64(len(delays)))].Seconds() * 1000
}
