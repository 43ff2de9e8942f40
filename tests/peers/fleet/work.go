// Repeats the work of an everyday load, at a fixed rate or as fast as it is answered, and times each piece.

package main

import (
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// work begins pieces of work until the given time, and returns their number. Each is added to finished when it ends.
type work func(until time.Time) (pieces int)

var finished arrivals

// run returns when all pieces have ended, so that no backlog disturbs the next measurement.
func (w work) run(o order) figures {
	// With 3000 clients a collection takes half a second of both cores, which would count as the broker's latency.
	runtime.GC()
	from, until := o.countedTime(time.Now())
	finished.begin(from, until)
	done := finished.await(w(until))
	return figures{"per second": float64(done.inCountedTime) / o.Seconds,
		"p50": quantile(done.delays, 0.5), "p99": quantile(done.delays, 0.99)}
}

// inLoops has several workers. Each begins a piece of work when its last one has ended.
func inLoops(count int32, newWorker func(number int32) (piece func())) work {
	var workers []func()
	for number := range count {
		piece := newWorker(number)
		// The first piece connects, and may create an internal topic.
		piece()
		workers = append(workers, piece)
	}
	return func(until time.Time) int {
		var pieces atomic.Int64
		var running sync.WaitGroup
		for _, piece := range workers {
			running.Go(func() {
				for began := time.Now(); began.Before(until); began = time.Now() {
					piece()
					finished.addDue(began)
					pieces.Add(1)
				}
			})
		}
		running.Wait()
		return int(pieces.Load())
	}
}

// paced calls begin at a fixed rate. Each call begins piecesPerCall pieces of work.
func paced(perSecond, piecesPerCall int, begin func(due time.Time)) work {
	return func(until time.Time) (pieces int) {
		for due := time.Now(); due.Before(until); due = due.Add(time.Second / time.Duration(perSecond)) {
			time.Sleep(time.Until(due))
			begin(due)
			pieces += piecesPerCall
		}
		return pieces
	}
}

// whenAcknowledged returns the callback for a record whose acknowledgement ends a piece of work.
func whenAcknowledged(due time.Time) func(*kgo.Record, error) {
	return func(_ *kgo.Record, err error) {
		check(err)
		finished.addDue(due)
	}
}
