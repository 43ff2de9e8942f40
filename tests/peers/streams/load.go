// Creates the topics of a workload and writes its input.
package main

import (
	"context"
	"errors"
	"runtime/debug"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Kafka Streams gives this name to the changelog of the store `counts`.
const changelog = "counts-changelog"

// send writes a record to the topic with this suffix, at `millis` after the origin.
type send func(suffix string, millis int, key, value []byte)

func load(work workload) {
	debug.SetGCPercent(400)
	// Records with a key go where Kafka's Java client puts them. The others take the partitions in turn.
	byKey, turn := kgo.StickyKeyPartitioner(nil).ForTopic(""), 0
	client := connect(kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.ProducerBatchMaxBytes(256<<10), kgo.ProducerLinger(50*time.Millisecond), kgo.MaxBufferedRecords(100_000),
		kgo.MetadataMinAge(50*time.Millisecond), kgo.UnknownTopicRetries(100))
	defer client.Close()
	names := map[string]string{}
	for _, suffix := range append(work.inputs, "out") {
		names[suffix] = topic(suffix)
		createTopic(client, suffix)
	}
	stored := func(_ *kgo.Record, err error) { check(err) }
	work.write(func(suffix string, millis int, key, value []byte) {
		record := &kgo.Record{Topic: names[suffix], Key: key, Value: value, Timestamp: time.UnixMilli(*origin + int64(millis))}
		if key == nil {
			turn = (turn + 1) % *partitions
			record.Partition = int32(turn)
		} else {
			record.Partition = int32(byKey.Partition(record, *partitions))
		}
		client.Produce(context.Background(), record, stored)
	})
	check(client.Flush(context.Background()))
}

// createTopic leaves an existing topic as it is.
func createTopic(client *kgo.Client, suffix string) {
	wanted := kmsg.NewCreateTopicsRequestTopic()
	wanted.Topic, wanted.NumPartitions, wanted.ReplicationFactor = topic(suffix), int32(*partitions), 1
	if suffix == changelog {
		wanted.Configs = []kmsg.CreateTopicsRequestTopicConfig{{Name: "cleanup.policy", Value: kmsg.StringPtr("compact")}}
	}
	request := kmsg.NewPtrCreateTopicsRequest()
	request.Topics = append(request.Topics, wanted)
	answer, err := request.RequestWith(context.Background(), client)
	check(err)
	if err := kerr.ErrorForCode(answer.Topics[0].ErrorCode); !errors.Is(err, kerr.TopicAlreadyExists) {
		check(err)
	}
}
