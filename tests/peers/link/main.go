// Link stands for the network between zones: it passes TCP connections on, and delays their bytes in both directions.
//
// Each argument is a route, LISTEN=TARGET. It prints "ready" once it listens.
package main

import (
	"flag"
	"fmt"
	"log"
	"net"
	"strings"
	"sync"
	"syscall"
	"time"
)

const (
	pieceBytesMax = 256 << 10
	// Pieces on their way in one direction. With more, the sender waits.
	piecesMax = 64
)

var (
	roundTrip = flag.Duration("round-trip", time.Millisecond, "least time that is added to a round trip")
	buffers   = sync.Pool{New: func() any { return new([pieceBytesMax]byte) }}
)

// piece is the result of one read.
type piece struct {
	buffer *[pieceBytesMax]byte
	length int
	due    time.Time
}

func main() {
	flag.Parse()
	var routes sync.WaitGroup
	for _, route := range flag.Args() {
		address, target, _ := strings.Cut(route, "=")
		listener, err := net.Listen("tcp", address)
		if err != nil {
			log.Fatal(err)
		}
		routes.Go(func() { serve(listener, target) })
	}
	fmt.Println("ready")
	routes.Wait()
}

func serve(listener net.Listener, target string) {
	for {
		caller, err := listener.Accept()
		if err != nil {
			log.Fatal(err)
		}
		called, err := net.Dial("tcp", target)
		if err != nil {
			// The target has not started yet. The caller tries again.
			caller.Close()
			continue
		}
		go pass(caller, called)
		go pass(called, caller)
	}
}

// pass goes on reading while earlier pieces wait, so that their delays do not add up.
func pass(from, to net.Conn) {
	pieces := make(chan piece, piecesMax)
	defer close(pieces)
	go deliver(pieces, to)
	for {
		buffer := buffers.Get().(*[pieceBytesMax]byte)
		length, err := from.Read(buffer[:])
		if err != nil {
			return
		}
		pieces <- piece{buffer, length, time.Now().Add(*roundTrip / 2)}
	}
}

func deliver(pieces <-chan piece, to net.Conn) {
	defer to.Close()
	for next := range pieces {
		// time.Sleep would wait at least a millisecond in an idle program.
		for left := time.Until(next.due); left > 0; left = time.Until(next.due) {
			pause := syscall.NsecToTimespec(int64(left))
			syscall.Nanosleep(&pause, nil)
		}
		// After an error, the other direction fails to read, and closes the sender's connection.
		to.Write(next.buffer[:next.length])
		buffers.Put(next.buffer)
	}
}
