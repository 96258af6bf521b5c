package etcdapi_test

import (
	"bytes"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/etcdapi"
)

func TestNoRequestFindsAKeyThatIsDue(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		s, c, key := l.Any(), l.connectTo("n0"), []byte("k")
		l.SlowDisk("n0", 100*time.Millisecond) // delays the deletion
		get := &pb.RangeRequest{Key: key}

		for name, count := range map[string]func() int64{
			"Range":       func() int64 { return must(c.Range(l.ctx, get)).Count },
			"RangeStream": func() int64 { return must(must(c.RangeStream(l.ctx, get)).Recv()).RangeResponse.Count },
			"DeleteRange": func() int64 { return must(c.DeleteRange(l.ctx, &pb.DeleteRangeRequest{Key: key})).Deleted },
			"Txn": func() int64 {
				response := must(c.Txn(l.ctx, &pb.TxnRequest{Success: []*pb.RequestOp{rangeOp(get)}}))
				return response.Responses[0].GetResponseRange().Count
			},
		} {
			must(s.Put(l.ctx, "k", nil, raftstore.TTL(time.Second)))
			time.Sleep(time.Until(must(s.Get(l.ctx, "k")).Expires) + time.Millisecond)
			if count() != 0 {
				l.Errorf("%s found the key", name)
			}
		}
	})
}

func TestWhichRequestsKeepAnExpiry(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		s, c, key := l.Any(), l.connectTo("n0"), []byte("k")
		lease := must(c.LeaseGrant(l.ctx, &pb.LeaseGrantRequest{TTL: 60})).ID
		exists := []*pb.Compare{{Key: key, Result: pb.Compare_GREATER}}

		for name, w := range map[string]struct {
			put     *pb.PutRequest
			compare []*pb.Compare
			keeps   bool
		}{
			"a put":        {&pb.PutRequest{Key: key}, nil, false},
			"ignore_lease": {&pb.PutRequest{Key: key, IgnoreLease: true}, nil, true},
			"ignore_value": {&pb.PutRequest{Key: key, IgnoreValue: true}, nil, true},
			"a comparison": {&pb.PutRequest{Key: key}, exists, true},
			"a lease":      {&pb.PutRequest{Key: key, IgnoreValue: true, Lease: lease}, exists, false},
		} {
			must(s.Put(l.ctx, "k", nil, raftstore.TTL(time.Hour)))
			put := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: w.put}}
			response := must(c.Txn(l.ctx, &pb.TxnRequest{Compare: w.compare, Success: []*pb.RequestOp{put}}))

			kv := must(s.Get(l.ctx, "k"))
			if !response.Succeeded || kv.Expires.IsZero() == w.keeps || int64(kv.Lease) != w.put.Lease {
				l.Errorf("after %s: %+v", name, kv)
			}
		}
	})
}

func TestExpiringCounterInWatchesHashesAndSnapshots(t *testing.T) {
	inLab(t, 3, func(l *lab) {
		s, c := l.Node("n0"), l.connectTo("n0")
		must(s.Add(l.ctx, "n", 7, raftstore.TTL(5*time.Second)))
		counter := must(s.Get(l.ctx, "n"))

		var snapshot []byte
		parts := must(c.Snapshot(l.ctx, &pb.SnapshotRequest{}))
		for part, err := parts.Recv(); err == nil; part, err = parts.Recv() {
			snapshot = append(snapshot, part.Blob...)
		}

		watch := must(c.Watch(l.ctx))
		l.expectError("Send", watch.Send(createRequest(&pb.WatchCreateRequest{Key: []byte("n"), PrevKv: true})), nil)
		must(watch.Recv())
		event := must(watch.Recv()).Events[0]
		if event.Type != mvccpb.Event_DELETE || string(event.PrevKv.Value) != "7" || event.PrevKv.Lease != 0 {
			l.Error("the watch has", event)
		}

		at := &pb.HashKVRequest{Revision: int64(counter.Mod)}
		hash := must(c.HashKV(l.ctx, at)).Hash
		for _, name := range l.Names() {
			l.Kill(name)
		}

		l.Wipe("n1")
		backup := must(etcdapi.BackupInSnapshot(bytes.NewReader(snapshot), int64(len(snapshot))))
		cfg := raftstore.Config{Name: "n1", Dir: "data", FS: l.Disk("n1")}
		must(raftstore.RestoreWith(cfg, backup, raftstore.RestoreOptions{KeepRevisions: true}))
		l.Restart("n1")
		c = l.connectTo("n1")
		if must(c.Range(l.ctx, &pb.RangeRequest{Key: []byte("n")})).Count != 0 {
			l.Error("the snapshot has revived the key")
		}
		if must(c.HashKV(l.ctx, at)).Hash != hash {
			l.Error("the restored node has another hash")
		}
	})
}
