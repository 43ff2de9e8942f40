// Creates the topics of a workload and writes its input. It encodes the batches itself: a producer takes longer for each
// record than the programs that are measured.
package main

import (
	"context"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
)

const (
	// Kafka Streams gives this name to the changelog of the store `counts`.
	changelog = "counts-changelog"
	// A batch is sent once its records have this size.
	batchBytes = 256 << 10
	// The longest wait for the leader of a new partition.
	leaderTimeout = 30 * time.Second
)

// send writes a record to the topic with this suffix, at `millis` after the origin. Times must not fall within a topic.
type send func(suffix string, millis int, key, value []byte)

func load(work workload) {
	// Newer requests name a topic by its id.
	client := connect(kgo.MaxVersions(kversion.V3_5_0()))
	defer client.Close()
	createTopic(client, "out")
	var senders sync.WaitGroup
	batchers := map[string][]*batcher{}
	for _, suffix := range work.inputs {
		createTopic(client, suffix)
		for partition := range int32(*partitions) {
			full := make(chan kmsg.RecordBatch, 2)
			batchers[suffix] = append(batchers[suffix], &batcher{full: full})
			senders.Go(func() {
				for batch := range full {
					produce(client, topic(suffix), partition, encode(batch))
				}
			})
		}
	}
	// Records with a key go where Kafka's Java client puts them. The others take the partitions in turn.
	byKey, keyed, partition := kgo.StickyKeyPartitioner(nil).ForTopic(""), &kgo.Record{}, 0
	work.write(func(suffix string, millis int, key, value []byte) {
		if keyed.Key = key; key == nil {
			partition = (partition + 1) % *partitions
		} else {
			partition = byKey.Partition(keyed, *partitions)
		}
		batchers[suffix][partition].add(*origin+int64(millis), key, value)
	})
	for _, ofTopic := range batchers {
		for _, batcher := range ofTopic {
			batcher.flush()
			close(batcher.full)
		}
	}
	senders.Wait()
}

// batcher collects the records of one partition. It waits while `full` has no space.
type batcher struct {
	open    kmsg.RecordBatch
	scratch []byte
	full    chan kmsg.RecordBatch
}

func (b *batcher) add(timestamp int64, key, value []byte) {
	if b.open.NumRecords == 0 {
		b.open.FirstTimestamp, b.open.Records = timestamp, make([]byte, 0, batchBytes+4096)
	}
	record := kmsg.Record{TimestampDelta64: timestamp - b.open.FirstTimestamp, OffsetDelta: b.open.NumRecords, Key: key, Value: value}
	// A record begins with its length. That is 0 here, which takes one byte.
	b.scratch = record.AppendTo(b.scratch[:0])
	b.open.Records = append(binary.AppendVarint(b.open.Records, int64(len(b.scratch)-1)), b.scratch[1:]...)
	b.open.NumRecords, b.open.MaxTimestamp = b.open.NumRecords+1, timestamp
	if len(b.open.Records) >= batchBytes {
		b.flush()
	}
}

func (b *batcher) flush() {
	if b.open.NumRecords > 0 {
		b.full <- b.open
		b.open = kmsg.RecordBatch{}
	}
}

// encode completes the header of a batch without a producer id.
func encode(batch kmsg.RecordBatch) []byte {
	// The length and the checksum each cover what follows them.
	const lengthAt, checksumAt = 8, 17
	batch.Magic, batch.LastOffsetDelta = 2, batch.NumRecords-1
	batch.PartitionLeaderEpoch, batch.ProducerID, batch.ProducerEpoch, batch.FirstSequence = -1, -1, -1, -1
	raw := batch.AppendTo(nil)
	binary.BigEndian.PutUint32(raw[lengthAt:], uint32(len(raw[lengthAt+4:])))
	binary.BigEndian.PutUint32(raw[checksumAt:], crc32.Checksum(raw[checksumAt+4:], crc32.MakeTable(crc32.Castagnoli)))
	return raw
}

// produce expects a cluster of one broker.
func produce(client *kgo.Client, topic string, partition int32, batch []byte) {
	request := kmsg.NewPtrProduceRequest()
	request.Acks = -1
	request.Topics = []kmsg.ProduceRequestTopic{
		{Topic: topic, Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: partition, Records: batch}}},
	}
	for began := time.Now(); ; time.Sleep(50 * time.Millisecond) {
		answer, err := request.RequestWith(context.Background(), client.SeedBrokers()[0])
		check(err)
		err = kerr.ErrorForCode(answer.Topics[0].Partitions[0].ErrorCode)
		isNew := errors.Is(err, kerr.UnknownTopicOrPartition) || errors.Is(err, kerr.NotLeaderForPartition)
		if !isNew || time.Since(began) > leaderTimeout {
			check(err)
			return
		}
	}
}

// createTopic leaves an existing topic as it is.
func createTopic(client *kgo.Client, suffix string) {
	wanted := kmsg.NewCreateTopicsRequestTopic()
	wanted.Topic, wanted.NumPartitions, wanted.ReplicationFactor = topic(suffix), int32(*partitions), 1
	if suffix == changelog {
		wanted.Configs = []kmsg.CreateTopicsRequestTopicConfig{{Name: "cleanup.policy", Value: new("compact")}}
	}
	request := kmsg.NewPtrCreateTopicsRequest()
	request.Topics = append(request.Topics, wanted)
	answer, err := request.RequestWith(context.Background(), client)
	check(err)
	if err := kerr.ErrorForCode(answer.Topics[0].ErrorCode); !errors.Is(err, kerr.TopicAlreadyExists) {
		check(err)
	}
}
