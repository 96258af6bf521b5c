package etcdapi_test

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/etcdapi"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

func TestFullStoreIsNotHealthy(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		var log bytes.Buffer
		s := l.serve("n0", etcdapi.Config{Logger: slog.New(slog.NewTextHandler(&log, nil))})
		c := l.dial(s, nil)
		l.Until("the quota is in force", func() bool { return l.Any().Stats().Quota > 0 })
		must(c.Put(l.ctx, &pb.PutRequest{Key: []byte("a"), Value: make([]byte, 200_000)}))
		l.expectAnswer(s.Addr(), "/health", "", "", `^503 {"health":"false","reason":"ALARM NOSPACE"}$`)
		l.expectAnswer(s.Addr(), "/health?exclude=NOSPACE", "", "", `^200 {"health":"true","reason":""}$`)
		l.expectAnswer(s.Addr(), "/readyz", "", "", `^200 `) // or nobody could reach it to delete
		l.expectAnswer(s.Addr(), "/metrics", "", "",
			`(?s)\netcd_server_quota_backend_bytes 100000\n.*\netcd_mvcc_db_total_size_in_bytes 200\d\d\d\n`)
		l.expectError("a lease", errorOf(c.LeaseGrant(l.ctx, &pb.LeaseGrantRequest{TTL: 60})), rpctypes.ErrGRPCNoSpace)
		time.Sleep(time.Second)
		must(c.DeleteRange(l.ctx, &pb.DeleteRangeRequest{Key: []byte("a")}))
		l.expectAnswer(s.Addr(), "/health", "", "", `^200 `)
		must(c.LeaseGrant(l.ctx, &pb.LeaseGrantRequest{TTL: 60}))
		time.Sleep(time.Second)
		s.Close()
		if strings.Count(log.String(), `level=WARN msg="alarm NOSPACE`) != 2 {
			l.Error(&log)
		}
	}, raftstoretest.Configure(func(cfg *raftstore.Config) { cfg.Quota = 100_000 }))
}

func TestProbesAndMetricsOnAPortOfTheirOwn(t *testing.T) {
	inLab(t, 3, func(l *lab) {
		host, _, _ := net.SplitHostPort(l.Addr("n0"))
		s := l.serve("n0", etcdapi.Config{
			Listeners: []etcdapi.Listener{{Addr: host + ":2381", MonitoringOnly: true}, {Addr: host + ":4001"}},
		})
		c, probes, second := l.dial(s, nil), s.Addrs()[1], s.Addrs()[2]
		l.expectAnswer(second, "/v3/kv/put", "", `{"key":"YQ=="}`, `^200 `)
		l.expectAnswer(probes, "/v3/kv/put", "", `{"key":"YQ=="}`, `^404 `)
		must(c.Put(l.ctx, &pb.PutRequest{Key: []byte("a")}))
		c.Put(l.ctx, &pb.PutRequest{})
		l.expectAnswer(probes, "/readyz?verbose", "", "", `^200 (\[\+\]\w+ ok\n){3}ok\n$`)
		l.expectAnswer(probes, "/readyz/non_learner", "", "", `^200 ok\n$`)
		l.expectAnswer(probes, "/readyz/other", "", "", `^404 `)
		const put = `grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"`
		wanted := []string{
			"etcd_server_has_leader 1",
			"etcd_debugging_mvcc_current_revision 3",
			`etcd_network_client_grpc_sent_bytes_total [1-9]\d+`,
			"grpc_server_started_total{" + put + "} 3",
			`grpc_server_handled_total{grpc_code="OK",` + put + "} 2",
			`grpc_server_handled_total{grpc_code="InvalidArgument",` + put + "} 1",
			"grpc_server_handling_seconds_bucket{" + put + `,le="\+Inf"} 3`,
			"raftstore_voters 3",
			"grpc_server_handling_seconds_bucket{" + put + `,le="0.005"} 3`,
			`etcd_disk_wal_fsync_duration_seconds_bucket{le="0.001"} [1-9]\d*`,
			`etcd_disk_wal_fsync_duration_seconds_count [1-9]\d*`,
		}

		members := must(c.MemberList(l.ctx, &pb.MemberListRequest{})).Members
		peer := members[1]
		if l.Leader() == l.Node("n2") { // followers do not talk to each other
			peer = members[2]
		}

		time.Sleep(time.Second)
		for _, line := range []string{
			`sent_bytes_total{To="%x"} [1-9]\d+`, `received_bytes_total{From="%x"} [1-9]\d+`,
			`sent_failures_total{To="%x"} \d+`,
			`round_trip_time_seconds_bucket{To="%x",le="0.000125"} 0`,
			`round_trip_time_seconds_bucket{To="%x",le="0.001"} [1-9]\d*`,
		} {
			wanted = append(wanted, "etcd_network_peer_"+fmt.Sprintf(line, peer.ID))
		}

		if runtime.GOOS == "linux" {
			wanted = append(wanted, `process_resident_memory_bytes [1-9].*`, `process_max_fds [1-9].*`,
				`process_start_time_seconds 1\d{9}`)
		}

		page := l.expectAnswer(probes, "/metrics", "", "", `(?s)^200 (.*)`)[1]
		for _, line := range wanted {
			if !regexp.MustCompile("\n" + line + "\n").MatchString(page) {
				l.Errorf("no line %s", line)
			}
		}

		if strings.Contains(page, "quota_backend") {
			l.Error("a quota of 0 makes etcd's alerts fire")
		}

		l.Partition([]string{"app", "n0"})
		time.Sleep(5 * time.Second)
		l.expectAnswer(probes, "/readyz", "", "", `(?s)^503 .*\[-\]linearizable_read failed: no leader\n`)
		for _, path := range []string{
			"/livez", "/livez/serializable_read", "/readyz/serializable_read", "/readyz?exclude=linearizable_read",
		} {
			l.expectAnswer(probes, path, "", "", `^200 ok\n$`)
		}
		l.expectAnswer(probes, "/metrics", "", "", "\netcd_server_has_leader 0\n")
	})
}

func TestSnapshotIsABackupThatClientsAccept(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		c := l.connectTo("n0")
		must(c.Put(l.ctx, &pb.PutRequest{Key: []byte("a"), Value: make([]byte, 100_000)}))

		var file []byte
		stream := must(c.Snapshot(l.ctx, &pb.SnapshotRequest{}))
		for part, err := stream.Recv(); !errors.Is(err, io.EOF); part, err = stream.Recv() {
			file = append(file, must(part, err).Blob...)
		}

		end := len(file) - sha256.Size
		if end%512 != 0 || sha256.Sum256(file[:end]) != [sha256.Size]byte(file[end:]) {
			l.Error("the checksum is not as etcd's")
		}

		verify := func(file []byte) (raftstore.BackupInfo, error) {
			backup, err := etcdapi.BackupInSnapshot(bytes.NewReader(file), int64(len(file)))
			if err != nil {
				return raftstore.BackupInfo{}, err
			}
			return raftstore.VerifyBackup(backup)
		}

		var plain bytes.Buffer
		must(l.Any().Backup(l.ctx, &plain))
		if a, b := must(verify(file)), must(verify(plain.Bytes())); a.Revision != 2 || b.Revision != 2 || a.Keys != 1 {
			l.Error(a, b)
		}

		if errorOf(verify(file[:len(file)-512])) == nil {
			l.Error("a truncated file passes")
		}

		ofEtcd := slices.Concat(make([]byte, 16), []byte("\xed\xda\x0c\xed"), make([]byte, 4096+sha256.Size-20))
		l.expectError("etcd's", errorOf(verify(ofEtcd)), etcdapi.ErrEtcdSnapshot)
	})
}

func TestMemberIsListedFromItsAnnouncementOn(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		c := l.connectTo("n0")
		l.Partition([]string{"n0", "app"}, []string{"n1"})
		urls := []string{"http://" + l.Addr(l.Add(nil))}

		expectSecond := func(want string) {
			l.Helper()
			got := ""
			for _, m := range must(c.MemberList(l.ctx, &pb.MemberListRequest{Linearizable: true})).Members[1:] {
				got += fmt.Sprint(m.Name, m.PeerURLs)
			}
			if got != want {
				l.Errorf("got %s, want %s", got, want)
			}
		}

		mistaken := must(c.MemberAdd(l.ctx, &pb.MemberAddRequest{PeerURLs: []string{"http://typo:1"}})).Member.ID
		must(c.MemberRemove(l.ctx, &pb.MemberRemoveRequest{ID: mistaken}))
		id := must(c.MemberAdd(l.ctx, &pb.MemberAddRequest{PeerURLs: urls})).Member.ID
		expectSecond(fmt.Sprint(urls))
		l.expectError("again", errorOf(c.MemberAdd(l.ctx, &pb.MemberAddRequest{PeerURLs: urls})),
			rpctypes.ErrGRPCPeerURLExist)
		l.expectError("no URL", errorOf(c.MemberAdd(l.ctx, &pb.MemberAddRequest{PeerURLs: []string{"n1:1"}})),
			rpctypes.ErrGRPCMemberBadURLs)
		l.expectError("too early",
			errorOf(c.MemberPromote(l.ctx, &pb.MemberPromoteRequest{ID: id})), rpctypes.ErrGRPCLearnerNotReady)
		l.Heal()
		l.Ready()
		expectSecond(fmt.Sprint("n1", urls))
		must(c.MemberUpdate(l.ctx, &pb.MemberUpdateRequest{ID: id, PeerURLs: urls}))
		must(c.MemberRemove(l.ctx, &pb.MemberRemoveRequest{ID: id}))
		expectSecond("")
	})
}

func TestRequestHasEtcdsSizeOrTheOneThatIsSet(t *testing.T) {
	for setting, limit := range map[int]int{0: 1536 << 10, 5 << 20: 5 << 20} {
		inLab(t, 1, func(l *lab) {
			c := l.dial(l.serve("n0", etcdapi.Config{MaxRequestBytes: setting}), nil)
			time.Sleep(time.Second) // until the store has agreed on the version of its entries
			put := &pb.PutRequest{Key: []byte("k"), Value: make([]byte, limit)}
			l.expectError("above the limit", errorOf(c.Put(l.ctx, put)), rpctypes.ErrGRPCRequestTooLarge)
			put.Value = put.Value[10:]
			l.expectError("just below", errorOf(c.Put(l.ctx, put)), nil)
		})
	}
}

func TestSerializableTxnNeedsNoLeader(t *testing.T) {
	inLab(t, 3, func(l *lab) {
		c, key := l.connectTo("n0"), []byte("k")
		must(c.Put(l.ctx, &pb.PutRequest{Key: key}))
		l.Partition([]string{"app", "n0"})
		read := &pb.RangeRequest{Key: key, Serializable: true}

		txn := &pb.TxnRequest{Compare: []*pb.Compare{{Key: key}}, Failure: []*pb.RequestOp{rangeOp(read)}}
		if got := must(c.Txn(l.ctx, txn)); got.Succeeded || got.Responses[0].GetResponseRange().Count != 1 {
			l.Error(got)
		}

		read.Serializable = false
		l.expectError("a linearizable one", errorOf(c.Txn(l.ctx, txn)), rpctypes.ErrGRPCTimeout)
	})
}

func TestTxnReplacesAllKeys(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		c, all := l.connectTo("n0"), []byte{0}
		must(c.Txn(l.ctx, &pb.TxnRequest{Success: []*pb.RequestOp{putOp("a"), putOp("b"), putOp("b\x00"), putOp("d")}}))
		deletion := &pb.RequestOp_RequestDeleteRange{
			RequestDeleteRange: &pb.DeleteRangeRequest{Key: all, RangeEnd: all, PrevKv: true},
		}
		got := must(c.Txn(l.ctx, &pb.TxnRequest{
			Success: []*pb.RequestOp{
				{Request: deletion},
				putOp("c"),
				putOp("b"),
				rangeOp(&pb.RangeRequest{Key: all, RangeEnd: all}),
			},
		}))

		deleted, left := got.Responses[0].GetResponseDeleteRange(), got.Responses[3].GetResponseRange().Kvs
		if deleted.Deleted != 4 || len(deleted.PrevKvs) != 4 || len(left) != 2 ||
			string(left[0].Key)+string(left[1].Key) != "bc" || got.Header.Revision != 3 {
			l.Error(got)
		}
	})
}
