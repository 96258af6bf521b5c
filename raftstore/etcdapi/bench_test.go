package etcdapi

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// BenchmarkPut has what the server adds to the store's own put, without gRPC and a disk.
func BenchmarkPut(b *testing.B) {
	c := raftstoretest.New(b, 1)
	s, err := Open(Config{Store: c.Any(), Network: c.Network("n0"), Listen: ":2379"})
	if err != nil {
		b.Fatal(err)
	}
	defer s.Close()

	requests := make([]*pb.PutRequest, 100_000)
	for i := range requests {
		requests[i] = &pb.PutRequest{Key: fmt.Appendf(nil, "key/%08d", i*7919%len(requests)), Value: make([]byte, 100)}
	}

	run := func(name string, put func(*pb.PutRequest) error) {
		b.Run(name, func(b *testing.B) {
			var next atomic.Int64
			b.ReportAllocs()
			b.SetParallelism(64)

			b.RunParallel(func(loop *testing.PB) {
				for loop.Next() {
					if err := put(requests[int(next.Add(1))%len(requests)]); err != nil {
						b.Error(err)
					}
				}
			})
		})
	}

	run("store", func(r *pb.PutRequest) error {
		_, err := s.store.Put(b.Context(), string(r.Key), r.Value)
		return err
	})

	info := &grpc.UnaryServerInfo{FullMethod: pb.KV_Put_FullMethodName}
	handle := func(ctx context.Context, r any) (any, error) {
		return kvService{Server: s}.Put(ctx, r.(*pb.PutRequest))
	}

	run("server", func(r *pb.PutRequest) error {
		_, err := s.interceptRequest(b.Context(), r, info, handle)
		return err
	})
}
