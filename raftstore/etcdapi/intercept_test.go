package etcdapi

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

func TestWriteBeyondTheBoundPausesWithoutItsValue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := raftstoretest.New(t, 1)
		s, err := Open(Config{Store: c.Any(), Network: c.Network("n0"), Listen: ":2379"})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()

		s.bulkBytes.Store(maxBulkBytes)
		info := &grpc.UnaryServerInfo{FullMethod: pb.KV_Put_FullMethodName}
		for _, timeout := range []time.Duration{20 * time.Millisecond, time.Hour} {
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			request := &pb.PutRequest{Key: []byte("k"), Value: make([]byte, 4<<10)}
			result := make(chan error, 1)
			go func() {
				_, err := s.interceptRequest(ctx, request, info, nil)
				result <- err
			}()

			synctest.Sleep(5 * time.Millisecond)
			if len(result) > 0 {
				t.Errorf("timeout %v: the write was rejected without a pause", timeout)
			} else if len(request.Value) > 0 || s.bulkBytes.Load() != maxBulkBytes {
				t.Errorf("timeout %v: the write holds its bytes during the pause", timeout)
			}

			if err := <-result; !errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests) || ctx.Err() != nil {
				t.Errorf("timeout %v: got %v, and the context has %v", timeout, err, ctx.Err())
			}
			cancel()
		}
	})
}
