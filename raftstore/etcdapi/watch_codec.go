package etcdapi

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/encoding"
	protocodec "google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"
)

// watchCodec is gRPC's codec, except that a large response to a watch takes no more memory than its size. gRPC's pool
// would give it 1 MiB, for as long as its client does not read.
type watchCodec struct{ encoding.CodecV2 }

// maxPooledBytes is the size of the largest buffers below 1 MiB in gRPC's pool.
const maxPooledBytes = 32 << 10

func newWatchCodec() watchCodec { return watchCodec{encoding.GetCodecV2(protocodec.Name)} }

func (c watchCodec) Marshal(message any) (mem.BufferSlice, error) {
	if !hasLargeEvents(message) {
		return c.CodecV2.Marshal(message)
	}
	encoded, err := proto.Marshal(message.(proto.Message))
	return mem.BufferSlice{mem.SliceBuffer(encoded)}, err
}

func hasLargeEvents(message any) bool {
	response, _ := message.(*pb.WatchResponse)
	size := 0
	for _, event := range response.GetEvents() {
		size += eventSize(event)
	}
	return size > maxPooledBytes
}
