// The input of each workload, and its plain computation. Each record is a function of its number.
package main

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"strconv"
)

type workload struct {
	inputs  []string // suffixes of the topics that `write` writes to
	records int      // what a rate counts
	write   func(send)
	// Returns an error if a result is wrong or repeated.
	accept func(key, value []byte) error
	// Returns the input records that the accepted results account for, and the number of missing results.
	progress func() (done, missing int)
}

var workloads = map[string]func() workload{
	"word-count":        wordCount,
	"sliding":           sliding,
	"join":              join,
	"restore-fill":      restoreFill,
	"restore-changelog": restoreChangelog,
	"restore":           func() workload { return countProbes(3) },
	"large-state":       func() workload { return lookups(scaled(stateValues)) },
	"small-state":       func() workload { return lookups(min(100, scaled(stateValues))) },
}

var errUnexpected = errors.New("no such result is expected, or it is repeated")

// wordCount has lines of ten words. Every fourth word is the next one of the vocabulary, so that all of it occurs. The
// others follow Zipf's law. A word's counts must rise, up to its plain count.
func wordCount() workload {
	const perLine = 10
	lines := scaled(400_000)
	vocabulary := lines * perLine / 4
	word := func(number int) int {
		if number%4 == 3 {
			return number / 4
		}
		return zipf(number, vocabulary)
	}
	expected, counted := make([]int, vocabulary), make([]int, vocabulary)
	for number := range lines * perLine {
		expected[word(number)]++
	}
	words, missing := 0, vocabulary
	return workload{
		inputs:  []string{"in"},
		records: lines,
		write: func(send send) {
			for line := range lines {
				text := make([]byte, 0, perLine*9)
				for place := range perLine {
					text = append(append(text, keyOf(word(line*perLine+place))...), ' ')
				}
				send("in", line*60_000/lines, nil, text[:len(text)-1])
			}
		},
		accept: func(key, value []byte) error {
			word, known := numberOf(key, vocabulary)
			count, err := strconv.Atoi(string(value))
			if !known || err != nil {
				return errUnexpected
			}
			if count <= counted[word] || count > expected[word] {
				return fmt.Errorf("expected more than %d, and at most %d", counted[word], expected[word])
			}
			words, counted[word] = words+count-counted[word], count
			if count == expected[word] {
				missing--
			}
			return nil
		},
		progress: func() (int, int) { return words / perLine, missing },
	}
}

// sliding has 10 000 records per second of event time, whose keys follow Zipf's law. Two minutes later, one more record
// for each key closes all earlier windows. A window has one result for each key that occurs in it.
func sliding() workload {
	const keys, perMilli, sliceMillis, slicesPerWindow = 10_000, 10, 5000, 12
	const perSlice = perMilli * sliceMillis
	records := scaled(10_000_000)
	// Window n ends with slice n.
	windows := (records-1)/perSlice + slicesPerWindow
	inSlice, expected := make([][keys]int, windows), make([][keys]int, windows)
	for number := range records {
		inSlice[number/perSlice][zipf(number, keys)]++
	}
	done, missing := 0, 0
	for window := range windows {
		for key := range keys {
			for slice := max(0, window-slicesPerWindow+1); slice <= window; slice++ {
				expected[window][key] += inSlice[slice][key]
			}
			missing += min(expected[window][key], 1)
		}
	}
	return workload{
		inputs:  []string{"in"},
		records: records,
		write: func(send send) {
			value := []byte("seen")
			for number := range records {
				send("in", number/perMilli, keyOf(zipf(number, keys)), value)
			}
			for key := range keys {
				send("in", records/perMilli+120_000, keyOf(key), value)
			}
		},
		accept: func(name, value []byte) error {
			var result struct{ Start, End, Value int64 }
			key, known := numberOf(name, keys)
			if !known || json.Unmarshal(value, &result) != nil {
				return errUnexpected
			}
			window := int((result.End-*origin)/sliceMillis) - 1
			isWindow := result.End%sliceMillis == 0 && result.End-result.Start == slicesPerWindow*sliceMillis
			if !isWindow || window < 0 || window >= windows || expected[window][key] == 0 {
				return errUnexpected
			}
			if int(result.Value) != expected[window][key] {
				return fmt.Errorf("expected the count %d", expected[window][key])
			}
			expected[window][key] = 0
			done, missing = done+inSlice[window][key], missing-1
			return nil
		},
		// The newest slice has no results yet. On average, half of it is done.
		progress: func() (int, int) { return min(done+perSlice/2, records), missing },
	}
}

// join has orders with distinct keys over 50 minutes, so that all stay in the state. After every second order comes a
// payment for any of the orders so far. Its value is its number, and its result is `ORDER PAYMENT`.
func join() workload {
	const millis = 50 * 60_000
	payments := scaled(5_000_000)
	order := func(number int) []byte {
		var raw [16]byte
		binary.BigEndian.PutUint64(raw[:], random(number))
		binary.BigEndian.PutUint64(raw[8:], random(-number))
		return hex.AppendEncode(make([]byte, 0, 32), raw[:])
	}
	paid := func(payment int) int { return int(random(payment) % uint64(2*payment+2)) }
	joined, missing := make([]bool, payments), payments
	return workload{
		inputs:  []string{"in", "other"},
		records: 3 * payments,
		write: func(send send) {
			for payment := range payments {
				at := payment * millis / payments
				send("in", at, keyOf(2*payment), order(2*payment))
				send("in", at, keyOf(2*payment+1), order(2*payment+1))
				send("other", at+1, keyOf(paid(payment)), strconv.AppendInt(nil, int64(payment), 10))
			}
		},
		accept: func(key, value []byte) error {
			left, right, _ := bytes.Cut(value, []byte(" "))
			payment, err := strconv.Atoi(string(right))
			if err != nil || payment < 0 || payment >= payments || joined[payment] {
				return errUnexpected
			}
			if number := paid(payment); !bytes.Equal(key, keyOf(number)) || !bytes.Equal(left, order(number)) {
				return fmt.Errorf("expected the key %s and the order %s", keyOf(number), order(number))
			}
			joined[payment], missing = true, missing-1
			return nil
		},
		progress: func() (int, int) { return 3 * (payments - missing), missing },
	}
}

// The program of a restore counts by key, and writes the counts above 1. Its state has this many keys, each with the
// count 1, except for the probes, which have 2.
const restoredKeys = 10_000_000

// restoreFill is the input that makes the program build that state.
func restoreFill() workload {
	work := countProbes(2)
	sendProbes := work.write
	work.write = func(send send) {
		value := []byte("seen")
		for number := range work.records {
			send("in", 0, keyOf(number), value)
		}
		sendProbes(send)
	}
	return work
}

// restoreChangelog is that state as the changelog that Kafka Streams would have written. It has no results.
func restoreChangelog() workload {
	keys, one, two := scaled(restoredKeys), binary.BigEndian.AppendUint64(nil, 1), binary.BigEndian.AppendUint64(nil, 2)
	return workload{inputs: []string{changelog}, write: func(send send) {
		for number := range keys {
			send(changelog, 0, keyOf(number), one)
		}
		for number := range probesAmong(keys) {
			send(changelog, 1, keyOf(number), two)
		}
	}}
}

// countProbes sends each probe once more, which must bring it to `count`.
func countProbes(count int) workload {
	keys, earlier := scaled(restoredKeys), strconv.Itoa(count-1)
	work := probing("in", count-1, keys, func(int) []byte { return []byte(strconv.Itoa(count)) })
	accept := work.accept
	work.accept = func(key, value []byte) error {
		// The output still has the results of the fill.
		if string(value) == earlier {
			return nil
		}
		return accept(key, value)
	}
	return work
}

// Values of 1 KiB of random bytes, 640 MiB in all.
const stateValues, stateValueBytes = 640 << 10, 1 << 10

// lookups writes the values to a table with this many keys, and then looks the probes up.
func lookups(keys int) workload {
	values := scaled(stateValues)
	value := func(number int) []byte {
		source, raw := rand.NewPCG(uint64(number), 0), make([]byte, 0, stateValueBytes)
		for len(raw) < stateValueBytes {
			raw = binary.LittleEndian.AppendUint64(raw, source.Uint64())
		}
		return raw
	}
	work := probing("other", 1, keys, func(key int) []byte { return value(key + (values-1-key)/keys*keys) })
	sendProbes := work.write
	work.inputs = append(work.inputs, "in")
	work.write = func(send send) {
		for number := range values {
			send("in", 0, keyOf(number%keys), value(number))
		}
		sendProbes(send)
	}
	return work
}

// probing sends one record for each probe among `keys`, and expects one result for each. It is done only as a whole.
func probing(suffix string, millis, keys int, expected func(key int) []byte) workload {
	open := probesAmong(keys)
	return workload{
		inputs:  []string{suffix},
		records: keys,
		write: func(send send) {
			for number := range open {
				send(suffix, millis, keyOf(number), []byte("probe"))
			}
		},
		accept: func(key, value []byte) error {
			number, known := numberOf(key, keys)
			if !known || !open[number] {
				return errUnexpected
			}
			if !bytes.Equal(value, expected(number)) {
				return fmt.Errorf("expected %.100q", expected(number))
			}
			delete(open, number)
			return nil
		},
		progress: func() (int, int) {
			if len(open) > 0 {
				return 0, len(open)
			}
			return keys, 0
		},
	}
}

// probesAmong returns about 1000 evenly spaced numbers of keys, the last one among them.
func probesAmong(keys int) map[int]bool {
	probes := map[int]bool{}
	for number := keys - 1; number >= 0; number -= max(keys/1000, 1) {
		probes[number] = true
	}
	return probes
}

func scaled(count int) int {
	return max(int(float64(count)**scale), 1)
}

// The product of these two is 1 modulo 2^32.
const scramble, unscramble = 0x9e3779b1, 0x0e8b2f51

// keyOf returns eight hexadecimal digits. The order of keys is unrelated to that of their numbers.
func keyOf(number int) []byte {
	var raw [4]byte
	binary.BigEndian.PutUint32(raw[:], uint32(number)*scramble)
	return hex.AppendEncode(make([]byte, 0, 8), raw[:])
}

// numberOf reverses keyOf. It returns false for any key other than the first `count`.
func numberOf(key []byte, count int) (int, bool) {
	scrambled, err := strconv.ParseUint(string(key), 16, 32)
	number := int(uint32(scrambled) * unscramble)
	return number, err == nil && len(key) == 8 && number < count
}

// random is SplitMix64's output for this number.
func random(number int) uint64 {
	x := uint64(number+1) * 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// zipf returns a rank below `ranks`. The chance of rank r is about proportional to 1/(r+1).
func zipf(number, ranks int) int {
	uniform := float64(random(number)>>11) / (1 << 53)
	return min(int(math.Exp(uniform*math.Log(float64(ranks+1)))), ranks) - 1
}
