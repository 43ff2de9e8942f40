// Nats-keys does with NATS JetStream what `flowstone bench keys` does with Flowstone. A key is a subject of one stream.
//
// `write` creates the stream and stores one message for each key. `get` reads a key's last message with a direct get.
// `append` publishes on the condition that the key's last sequence is unchanged. Each prints one JSON object.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	streamName = "keys"
	// Of this many messages of `write`, one waits for its acknowledgement.
	writeWindow = 2000
	// A prime above any number of keys. Steps of this length visit each key once, far from the previous one.
	stride = 2147483647
	// Reads before the clock starts. They bring the stream's blocks into the server's cache.
	warmUpCalls = 2000
)

var (
	server  = flag.String("server", "", "address of the server")
	keys    = flag.Int("keys", 100000, "number of keys")
	calls   = flag.Int("calls", 10000, "number of measured calls, over all clients")
	clients = flag.Int("clients", 1, "number of calls at the same time, on one connection")
	size    = flag.Int("size", 200, "bytes of a message")
	limit   = flag.Duration("limit", time.Hour, "time after which `write` and the measured calls end early")
)

type report struct {
	Records int     `json:"records"`
	Seconds float64 `json:"seconds"`
	P50     float64 `json:"p50_ms"`
	P99     float64 `json:"p99_ms"`
}

func main() {
	flag.Parse()
	connection, err := nats.Connect(*server)
	check(err)
	js, err := jetstream.New(connection, jetstream.WithDefaultTimeout(time.Minute))
	check(err)
	var result report
	switch flag.Arg(0) {
	case "write":
		result = write(connection, js)
	case "get", "append":
		result = measure(js, flag.Arg(0) == "append")
	default:
		check(fmt.Errorf("expected `write`, `get` or `append`, got %q", flag.Args()))
	}
	check(json.NewEncoder(os.Stdout).Encode(result))
}

func write(connection *nats.Conn, js jetstream.JetStream) report {
	ctx, value, began := context.Background(), make([]byte, *size), time.Now()
	config := jetstream.StreamConfig{Name: streamName, Subjects: []string{"k.>"}, AllowDirect: true}
	_, err := js.CreateStream(ctx, config)
	check(err)
	for written := 1; ; written++ {
		if written%writeWindow != 0 && written < *keys {
			check(connection.Publish(subject(written-1), value))
			continue
		}
		ack, err := js.Publish(ctx, subject(written-1), value)
		check(err)
		if ack.Sequence != uint64(written) {
			check(fmt.Errorf("the stream has %d of %d messages", ack.Sequence, written))
		}
		if written == *keys || time.Since(began) > *limit {
			return report{Records: written, Seconds: time.Since(began).Seconds()}
		}
	}
}

func measure(js jetstream.JetStream, appends bool) report {
	ctx, value, first := context.Background(), make([]byte, *size), rand.IntN(*keys)
	stream, err := js.Stream(ctx, streamName)
	check(err)
	nth := func(number int) string { return subject((first + number*stride) % *keys) }
	last := func(number int) uint64 {
		message, err := stream.GetLastMsgForSubject(ctx, nth(number))
		check(err)
		return message.Sequence
	}
	for number := range warmUpCalls {
		last(*calls + number)
	}
	sequences := make([]uint64, min(*calls, *keys))
	if appends {
		inParallel(16, len(sequences), func(number int) { sequences[number] = last(number) })
	}

	latencies, began := make([]time.Duration, len(sequences)), time.Now()
	inParallel(*clients, len(sequences), func(number int) {
		sent := time.Now()
		if sent.Sub(began) > *limit {
			return
		}
		if appends {
			_, err := js.Publish(ctx, nth(number), value, jetstream.WithExpectLastSequencePerSubject(sequences[number]))
			check(err)
		} else {
			last(number)
		}
		latencies[number] = time.Since(sent)
	})
	seconds := time.Since(began).Seconds()
	latencies = slices.DeleteFunc(latencies, func(latency time.Duration) bool { return latency == 0 })
	slices.Sort(latencies)
	at := func(percent int) float64 { return 1000 * latencies[len(latencies)*percent/100].Seconds() }
	return report{Records: len(latencies), Seconds: seconds, P50: at(50), P99: at(99)}
}

// inParallel calls `call` with each number below `count`, from `workers` goroutines.
func inParallel(workers, count int, call func(number int)) {
	var group sync.WaitGroup
	for worker := range workers {
		group.Go(func() {
			for number := worker; number < count; number += workers {
				call(number)
			}
		})
	}
	group.Wait()
}

func subject(key int) string {
	return "k.key-" + strconv.Itoa(key)
}

func check(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "nats-keys:", err)
		os.Exit(1)
	}
}
