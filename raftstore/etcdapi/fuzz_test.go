package etcdapi_test

import (
	"bytes"
	"context"
	"io"
	"slices"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/etcdapi"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

// FuzzRequest sends any bytes to any method. A request that fails must have applied nothing, and its error must be a
// known one.
func FuzzRequest(f *testing.F) {
	store := must(raftstore.Open(raftstore.Config{
		Name:             "n",
		Dir:              "data",
		FS:               disk.New(),
		BootstrapExpect:  1,
		HeartbeatTimeout: time.Minute,
	}))
	f.Cleanup(func() { store.Close() })

	server := must(etcdapi.Open(etcdapi.Config{Store: store, Listen: "127.0.0.1:0", RequestTimeout: time.Hour}))
	f.Cleanup(func() { server.Close() })

	conn := must(grpc.NewClient(server.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials())))
	f.Cleanup(func() { conn.Close() })

	methods := []string{"KV/Txn", "KV/Range", "KV/Put", "KV/DeleteRange", "KV/Compact", "KV/RangeStream", "Watch/Watch",
		"Lease/LeaseRevoke", "Lease/LeaseKeepAlive", "Lease/LeaseTimeToLive", "Maintenance/HashKV", "Maintenance/Alarm",
		"Cluster/MemberRemove"}
	missing := putOp("missing")
	missing.GetRequestPut().IgnoreValue = true

	for i, seed := range []proto.Message{
		&pb.TxnRequest{
			Compare: []*pb.Compare{{Key: []byte("a")}},
			Success: []*pb.RequestOp{putOp("a"), nestedOp(missing)},
		},
		&pb.RangeRequest{
			Key:        []byte("a"),
			RangeEnd:   []byte{0},
			Limit:      1,
			Revision:   1,
			SortTarget: pb.RangeRequest_VALUE,
		},
		&pb.PutRequest{Key: []byte("a"), Value: []byte("v"), PrevKv: true}, &pb.DeleteRangeRequest{Key: []byte("a")},
		&pb.CompactionRequest{Revision: 2}, &pb.RangeRequest{Key: []byte("a")},
		createRequest(&pb.WatchCreateRequest{Key: []byte("a"), StartRevision: 1, PrevKv: true}),
	} {
		f.Add(uint8(i), must(proto.Marshal(seed)))
	}

	f.Fuzz(func(t *testing.T, index uint8, raw []byte) {
		request, method := &emptypb.Empty{}, methods[int(index)%len(methods)]
		request.ProtoReflect().SetUnknown(raw)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()

		before := store.Revision()
		stream := must(conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true},
			"/etcdserverpb."+method))
		stream.SendMsg(request)
		if method == "Watch/Watch" { // not each request is answered
			stream.SendMsg(createRequest(&pb.WatchCreateRequest{}))
		}

		stream.CloseSend()
		err := stream.RecvMsg(&emptypb.Empty{})
		if status.Code(err) == codes.Unknown || err != nil && store.Revision() != before {
			t.Errorf("%s: %v; the revision went from %d to %d", method, err, before, store.Revision())
		}
	})
}

func FuzzBackupInSnapshot(f *testing.F) {
	f.Add([]byte("etcdapi1\x00\x00\x00\x00\x00\x00\x00\x07"))
	f.Fuzz(func(t *testing.T, footer []byte) {
		file := slices.Concat(make([]byte, 512-len(footer)%512), footer, make([]byte, 32))
		backup, err := etcdapi.BackupInSnapshot(bytes.NewReader(file), int64(len(file)))
		if err == nil && !bytes.HasPrefix(file, must(io.ReadAll(backup))) {
			t.Error("the backup is not the beginning of the file")
		}
	})
}
