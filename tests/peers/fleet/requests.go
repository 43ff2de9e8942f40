// The requests that the loads build by themselves.

package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// The timestamp with which ListOffsets asks for the end of a partition.
const latest = -1

// createTopic returns the topic's id.
func createTopic(client *kgo.Client, name string, partitions int) [16]byte {
	wanted := kmsg.NewCreateTopicsRequestTopic()
	wanted.Topic, wanted.NumPartitions, wanted.ReplicationFactor = name, int32(partitions), int16(*replicas)
	if key, value, given := strings.Cut(*config, "="); given {
		wanted.Configs = append(wanted.Configs, kmsg.CreateTopicsRequestTopicConfig{Name: key, Value: &value})
	}
	request := kmsg.NewPtrCreateTopicsRequest()
	request.Topics = append(request.Topics, wanted)
	answer, err := request.RequestWith(context.Background(), client)
	check(err)
	check(kerr.ErrorForCode(answer.Topics[0].ErrorCode))
	return answer.Topics[0].TopicID
}

// commitOffset commits for a group without members.
func commitOffset(client *kgo.Client, topicID [16]byte, partition int32, offset int64) {
	position := kmsg.NewOffsetCommitRequestTopicPartition()
	position.Partition, position.Offset = partition, offset
	request := kmsg.NewPtrOffsetCommitRequest()
	request.Group = *topic
	request.Topics = []kmsg.OffsetCommitRequestTopic{
		{Topic: *topic, TopicID: topicID, Partitions: []kmsg.OffsetCommitRequestTopicPartition{position}}}
	answer, err := request.RequestWith(context.Background(), client)
	check(err)
	check(kerr.ErrorForCode(answer.Topics[0].Partitions[0].ErrorCode))
}

// askForEnds asks for the topic's metadata, and then for the end offset of each partition.
func askForEnds(client *kgo.Client, partitions int) {
	metadata := kmsg.NewPtrMetadataRequest()
	metadata.Topics = []kmsg.MetadataRequestTopic{{Topic: topic}}
	described, err := metadata.RequestWith(context.Background(), client)
	check(err)
	check(kerr.ErrorForCode(described.Topics[0].ErrorCode))
	asked := kmsg.ListOffsetsRequestTopic{Topic: *topic}
	for partition := range int32(partitions) {
		end := kmsg.NewListOffsetsRequestTopicPartition()
		end.Partition, end.Timestamp = partition, latest
		asked.Partitions = append(asked.Partitions, end)
	}
	request := kmsg.NewPtrListOffsetsRequest()
	request.Topics = append(request.Topics, asked)
	answer, err := request.RequestWith(context.Background(), client)
	check(err)
	ends := answer.Topics[0].Partitions
	for _, end := range ends {
		check(kerr.ErrorForCode(end.ErrorCode))
	}
	if len(ends) != partitions {
		check(fmt.Errorf("the answer has %d of %d end offsets", len(ends), partitions))
	}
}
