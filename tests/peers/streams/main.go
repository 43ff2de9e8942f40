// Streams writes the input of a stream processor, and checks and times its results. It speaks Kafka's protocol.
//
// `load WORKLOAD` creates the topics and writes the input. `judge WORKLOAD` waits for the results, compares each with a
// plain computation, and prints one JSON object: a `verdict`. A wrong result ends it with status 1.
package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

var (
	server     = flag.String("server", "", "address of the only broker")
	app        = flag.String("app", "", "name of the application; its topics are APP-in, APP-other and APP-out")
	partitions = flag.Int("partitions", 4, "partitions of each topic")
	scale      = flag.Float64("scale", 1, "factor for the size of the input")
	origin     = flag.Int64("origin", 0, "timestamp of the first record in ms since 1970; a multiple of 5000")
	deadline   = flag.Int64("deadline", 0, "when `judge` stops waiting, in ms since 1970")
)

func main() {
	flag.Parse()
	build, known := workloads[flag.Arg(1)]
	switch {
	case known && flag.Arg(0) == "load":
		load(build())
	case known && flag.Arg(0) == "judge":
		check(json.NewEncoder(os.Stdout).Encode(judge(build, time.UnixMilli(*deadline))))
	default:
		check(fmt.Errorf("expected `load WORKLOAD` or `judge WORKLOAD`, got %q", flag.Args()))
	}
}

func topic(suffix string) string {
	return *app + "-" + suffix
}

func connect(options ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(*server))...)
	check(err)
	return client
}

func check(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "streams:", err)
		os.Exit(1)
	}
}
