package etcdapi_test

import (
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestTxnWithTooLargeAResponse(t *testing.T) {
	scale.Gate(t)

	inLab(t, 1, func(l *lab) {
		c := l.connectTo("n0")
		for _, key := range []string{"big/a", "big/b"} {
			must(c.Put(l.ctx, &pb.PutRequest{Key: []byte(key), Value: make([]byte, 600<<10)}))
		}

		for _, isSerializable := range []bool{true, false} {
			read := &pb.RangeRequest{Key: []byte("big/"), RangeEnd: []byte("big0"), Serializable: isSerializable}
			ops := slices.Repeat([]*pb.RequestOp{rangeOp(read)}, 127)
			if !isSerializable {
				ops = append(ops, putOp("written"))
			}

			_, err := c.Txn(l.ctx, &pb.TxnRequest{Success: ops})
			if status.Code(err) != codes.ResourceExhausted || !strings.Contains(err.Error(), "was applied") {
				t.Errorf("serializable %v: %v", isSerializable, err)
			}
		}

		must(l.Any().Get(l.ctx, "written"))
	})
}
