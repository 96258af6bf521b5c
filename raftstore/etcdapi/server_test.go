package etcdapi_test

import (
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/etcdapi"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

func TestOpenNamesEachBadField(t *testing.T) {
	_, err := etcdapi.Open(etcdapi.Config{
		Listen:           "2379",
		ClientURLs:       map[string]string{"n": "host:1"},
		TLS:              &tls.Config{},
		Permissions:      raftstore.Permissions{},
		MaxTxnOps:        -1,
		RequestTimeout:   7,
		ProgressInterval: 5,
		MaxRequestBytes:  16 << 20,
		PasswordCost:     3,
		TokenTTL:         5,
		Listeners:        []etcdapi.Listener{{TLS: &tls.Config{}}},
	})

	for _, path := range []string{
		"Store", "Listen", "ClientURLs[n]", "TLS", "Permissions", "MaxTxnOps", "RequestTimeout", "ProgressInterval",
		"PasswordCost", "TokenTTL",
		"MaxRequestBytes", "Listeners[0].Addr", "Listeners[0].TLS",
	} {
		if !errors.As(err, new(*clusterparts.FieldError)) ||
			!strings.Contains(err.Error(), "etcdapi.Config: "+path+": ") {
			t.Errorf("%s is not named in %v", path, err)
		}
	}
}

func TestOpenRefusesASharedSecret(t *testing.T) {
	secure, err := raftstore.SecretTLS("n0", rand.Text())
	if err != nil {
		t.Fatal(err)
	}

	_, err = etcdapi.Open(etcdapi.Config{TLS: secure, Listeners: []etcdapi.Listener{{TLS: secure}}})
	if strings.Count(fmt.Sprint(err), "TLS: comes from a shared secret") != 2 {
		t.Errorf("the error does not name both fields: %v", err)
	}
}

func TestServerStopsWithItsStoreAndLeavesNothing(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		s := l.serve("n0", etcdapi.Config{})
		_, err := etcdapi.Open(etcdapi.Config{Store: l.Any(), Network: l.Network("n0"), Listen: s.Addr().String()})
		l.expectError("a second server", err, raftstore.ErrListen)
		silent := must(l.Network("app").DialContext(l.ctx, "tcp", s.Addr().String()))
		defer silent.Close()

		halfOpen := must(l.Network("app").DialContext(l.ctx, "tcp", s.Addr().String()))
		defer halfOpen.Close()

		io.WriteString(halfOpen, "PRI * HTTP/2.0\r\n")
		watch := must(l.dial(s, nil).Watch(metadata.AppendToOutgoingContext(l.ctx, "hasleader", "true")))
		watch.Send(createRequest(&pb.WatchCreateRequest{Key: []byte("k")}))
		must(watch.Recv())
		if stats := s.Stats(); stats.Connections != 2 || stats.Streams != 1 || stats.Watches != 1 || s.Err() != nil {
			l.Errorf("%+v, %v", stats, s.Err())
		}

		began := time.Now()
		l.Stop("n0")
		<-s.Done()
		l.expectError("Err", s.Err(), clusterparts.ErrClosed)
		if stats := s.Stats(); stats.Connections+stats.Streams+stats.Watches > 0 || time.Since(began) > time.Second {
			l.Errorf("after %v: %+v", time.Since(began), stats)
		}

		if err := errorOf(watch.Recv()); status.Code(err) != codes.Unavailable ||
			errors.Is(err, rpctypes.ErrGRPCNoLeader) {
			l.Errorf("the watch ended with %v, after which clients do not go on", err)
		}
	})
}

func TestShutdownLetsAWriteFinish(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		s := l.serve("n0", etcdapi.Config{})
		c := l.dial(s, nil)
		l.SlowDisk("n0", 200*time.Millisecond)
		time.AfterFunc(50*time.Millisecond, func() { s.Shutdown(l.ctx) })
		must(c.Put(l.ctx, &pb.PutRequest{Key: []byte("k")}))
		<-s.Done()
	})
}

func TestWithoutALeader(t *testing.T) {
	inLab(t, 3, func(l *lab) {
		c, key := l.connectTo("n0"), []byte("k")
		health := healthpb.NewHealthClient(c.conn)
		required := metadata.AppendToOutgoingContext(l.ctx, "hasleader", "true")
		must(c.Put(required, &pb.PutRequest{Key: key}))
		watch := must(c.Watch(required))

		got := must(health.Check(l.ctx, &healthpb.HealthCheckRequest{})).Status
		if got != healthpb.HealthCheckResponse_SERVING {
			l.Error(got)
		}

		l.Partition([]string{"app", "n0"})
		l.expectError("a watch that requires one", errorOf(watch.Recv()), rpctypes.ErrGRPCNoLeader)
		l.expectError("a new one", errorOf(must(c.Watch(required)).Recv()), rpctypes.ErrGRPCNoLeader)
		l.expectError("a put that requires one",
			errorOf(c.Put(required, &pb.PutRequest{Key: key})), rpctypes.ErrGRPCNoLeader)
		l.expectError("a put", errorOf(c.Put(l.ctx, &pb.PutRequest{Key: key})), rpctypes.ErrGRPCTimeout)
		l.expectError("an old revision",
			errorOf(c.Range(l.ctx, &pb.RangeRequest{Key: key, Revision: 2})), rpctypes.ErrGRPCTimeout)
		if got := must(c.Range(l.ctx, &pb.RangeRequest{Key: key, Serializable: true})); got.Count != 1 {
			l.Error(got)
		}

		if got := must(health.Check(l.ctx,
			&healthpb.HealthCheckRequest{})).Status; got != healthpb.HealthCheckResponse_NOT_SERVING {
			l.Error(got)
		}
		if got := must(c.Status(l.ctx, &pb.StatusRequest{})); got.Leader != 0 ||
			!slices.Contains(got.Errors, "etcdserver: no leader") {
			l.Error(got)
		}

		l.Heal()
		l.Ready()
		watch = must(c.Watch(required))
		watch.Send(createRequest(&pb.WatchCreateRequest{Key: key}))
		must(watch.Recv())
	})
}

func TestNodeThatHasNotJoinedServesNoKeys(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		must(l.Any().Put(l.ctx, "k", nil))
		l.Partition([]string{"n0"}, []string{"n1", "app"})
		c, local := l.connectTo(l.Add(nil)), &pb.RangeRequest{Key: []byte("k"), Serializable: true}
		l.expectError("a serializable range", errorOf(c.Range(l.ctx, local)), rpctypes.ErrGRPCTimeout)
		l.expectError("a watch", errorOf(must(c.Watch(l.ctx)).Recv()), rpctypes.ErrGRPCTimeout)
		l.Heal()
		if got := must(c.Range(l.ctx, local)); got.Count != 1 {
			l.Error(got)
		}
	})
}

func TestRestartedNodeServesSerializableReadsAlone(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		name := l.Add(nil)
		l.Ready()
		must(l.Node(name).Put(l.ctx, "k", nil))
		l.Stop(name)
		l.Partition([]string{"n0"})
		l.Restart(name)

		local := &pb.RangeRequest{Key: []byte("k"), Serializable: true}
		if got := must(l.connectTo(name).Range(l.ctx, local)); got.Count != 1 {
			l.Error(got)
		}
	})
}

func TestLimitsOfTheStoreAreNamedAndApplyNothing(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		c, deep := l.connectTo("n0"), putOp("deep")
		for range 9 {
			deep = nestedOp(deep)
		}

		// After the put.
		large, openEnded := putOp("large"), &pb.DeleteRangeRequest{Key: []byte("a"), RangeEnd: []byte{0}}
		large.GetRequestPut().Value = make([]byte, 1536<<10)
		for want, op := range map[string]*pb.RequestOp{
			"key is longer than 4096 bytes": putOp(strings.Repeat("k", 4097)),
			"more than 8 levels":            deep,
			"request is too large":          large,
			"too many operations":           nestedOp(slices.Repeat([]*pb.RequestOp{nestedOp(slices.Repeat([]*pb.RequestOp{nestedOp()}, 64)...)}, 64)...),
			"duplicate key":                 {Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: openEnded}},
		} {
			err := errorOf(c.Txn(l.ctx, &pb.TxnRequest{Success: []*pb.RequestOp{putOp("first"), op}}))
			if status.Code(err) != codes.InvalidArgument || !strings.Contains(err.Error(), want) {
				l.Errorf("got %v, want %s", err, want)
			}
		}

		if rev := l.Any().Revision(); rev != 1 {
			l.Errorf("the revision is %d", rev)
		}
	})
}

func TestRangeStreamSendsParts(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		for i := range 12 {
			must(l.Any().Put(l.ctx, fmt.Sprintf("%02d", i), make([]byte, 100_000)))
		}

		stream := must(l.connectTo("n0").RangeStream(l.ctx, &pb.RangeRequest{
			Key:      []byte{0},
			RangeEnd: []byte{0},
			Limit:    11,
		}))

		var parts []string
		for part, err := stream.Recv(); !errors.Is(err, io.EOF); part, err = stream.Recv() {
			r := must(part, err).RangeResponse
			parts = append(parts, fmt.Sprint(len(r.Kvs), r.Count, r.More, r.Header.GetRevision()))
		}

		if got := strings.Join(parts, ", "); got != "6 0 false 0, 5 12 true 13" {
			l.Error(got)
		}
	})
}

func TestRangeStreamSortsByATargetWithoutAnOrder(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		for _, key := range []string{"b", "c", "a"} {
			must(l.Any().Put(l.ctx, key, nil))
		}

		stream := must(l.connectTo("n0").RangeStream(l.ctx, &pb.RangeRequest{
			Key:        []byte{0},
			RangeEnd:   []byte{0},
			SortTarget: pb.RangeRequest_MOD,
		}))

		r := must(stream.Recv()).RangeResponse
		if r.Count != 3 || fmt.Sprintf("%s%s%s", r.Kvs[0].Key, r.Kvs[1].Key, r.Kvs[2].Key) != "bca" {
			l.Error(r)
		}
	})
}

func TestTheOnlyMemberIsNotRemoved(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		c := l.connectTo("n0")
		id := must(c.MemberList(l.ctx, &pb.MemberListRequest{Linearizable: true})).Members[0].ID
		l.expectError("removal", errorOf(c.MemberRemove(l.ctx, &pb.MemberRemoveRequest{ID: id})),
			rpctypes.ErrGRPCMemberNotEnoughStarted)
	})
}

func TestKeepAlivesAreAnsweredInOrderAndSideBySide(t *testing.T) {
	inLab(t, 3, func(l *lab) {
		follower := l.Follower().Stats().Name
		c := l.connectTo(follower)
		must(c.LeaseGrant(l.ctx, &pb.LeaseGrantRequest{ID: 7, TTL: 60}))
		l.Delay(follower, l.Leader().Stats().Name, 10*time.Millisecond)

		stream, began := must(c.LeaseKeepAlive(l.ctx)), time.Now()
		for id := range int64(300) {
			stream.Send(&pb.LeaseKeepAliveRequest{ID: id})
		}

		stream.CloseSend()
		for id := range int64(300) {
			if got := must(stream.Recv()); got.ID != id || (got.TTL == 60) != (id == 7) {
				l.Fatalf("answer %d: %v", id, got)
			}
		}

		l.expectError("the end", errorOf(stream.Recv()), io.EOF)
		if time.Since(began) > 300*time.Millisecond {
			l.Errorf("it took %v", time.Since(began))
		}
	})
}

func TestMembers(t *testing.T) {
	inLab(t, 3, func(l *lab) {
		leader, follower := l.Leader().Stats().Name, l.Follower().Stats().Name
		c := l.dial(l.serve(leader, etcdapi.Config{
			RequestTimeout: time.Minute,
			ClientURLs:     map[string]string{"n3": "https://lb:1"},
		}), nil)
		l.Add(nil)
		l.Add(nil) // the number of voters stays odd
		l.Ready()

		ids := map[string]uint64{}
		for _, m := range must(c.MemberList(l.ctx, &pb.MemberListRequest{Linearizable: true})).Members {
			want := "http://" + strings.Replace(l.Addr(m.Name), ":7000", ":2379", 1)
			ids[m.Name] = m.ID
			if m.Name == "n3" {
				want = "https://lb:1"
			}
			if fmt.Sprint(m.ClientURLs) != "["+want+"]" || m.IsLearner != (m.Name >= "n3") {
				l.Error(m)
			}
		}

		got := must(c.Status(l.ctx, &pb.StatusRequest{}))
		if got.Leader != ids[leader] || got.Header.MemberId != ids[leader] {
			l.Error(got)
		}

		l.expectError("to a learner", errorOf(c.MoveLeader(l.ctx, &pb.MoveLeaderRequest{TargetID: ids["n3"]})),
			rpctypes.ErrGRPCBadLeaderTransferee)
		l.expectError("a voter", errorOf(c.MemberPromote(l.ctx, &pb.MemberPromoteRequest{ID: ids[follower]})),
			rpctypes.ErrGRPCMemberNotLearner)
		if members := must(c.MemberPromote(l.ctx,
			&pb.MemberPromoteRequest{ID: ids["n3"]})).Members; members[3].IsLearner {
			l.Error(members)
		}

		if members := must(c.MemberRemove(l.ctx, &pb.MemberRemoveRequest{ID: ids["n3"]})).Members; len(members) != 4 {
			l.Error(members)
		}

		l.expectError("again", errorOf(c.MemberRemove(l.ctx, &pb.MemberRemoveRequest{ID: ids["n3"]})),
			rpctypes.ErrGRPCMemberNotFound)
		must(c.MoveLeader(l.ctx, &pb.MoveLeaderRequest{TargetID: ids[follower]}))
		if got := must(c.Status(l.ctx, &pb.StatusRequest{})); got.Leader != ids[follower] {
			l.Error(got)
		}

		l.expectError("at a follower", errorOf(c.MoveLeader(l.ctx, &pb.MoveLeaderRequest{TargetID: ids[leader]})),
			rpctypes.ErrGRPCNotLeader)
	})
}

func TestAlarmLastsWhilePutsAreRefused(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		c := l.connectTo("n0")
		l.Until("the quota is in force", func() bool { return l.Any().Stats().Quota > 0 })
		must(c.Put(l.ctx, &pb.PutRequest{Key: []byte("a"), Value: make([]byte, 200_000)}))
		l.expectError("a put", errorOf(c.Put(l.ctx, &pb.PutRequest{Key: []byte("b")})), rpctypes.ErrGRPCNoSpace)

		got := must(c.Alarm(l.ctx, &pb.AlarmRequest{})).Alarms
		if len(got) != 1 || got[0].Alarm != pb.AlarmType_NOSPACE {
			l.Error(got)
		}

		must(c.DeleteRange(l.ctx, &pb.DeleteRangeRequest{Key: []byte("a")}))
		if got := must(c.Alarm(l.ctx, &pb.AlarmRequest{})).Alarms; len(got) != 0 {
			l.Error(got)
		}
	}, raftstoretest.Configure(func(cfg *raftstore.Config) { cfg.Quota = 100_000 }))
}

func TestWhatIsNotOfferedSaysWhy(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		c := l.connectTo("n0")
		for want, err := range map[string]error{
			"etcdkv copy": errorOf(c.Downgrade(l.ctx, &pb.DowngradeRequest{})),
			"restart the member": errorOf(c.MemberUpdate(l.ctx, &pb.MemberUpdateRequest{
				ID: must(c.Status(l.ctx, &pb.StatusRequest{})).Leader, PeerURLs: []string{"http://elsewhere:2380"},
			})),
		} {
			if status.Code(err) != codes.Unimplemented || !strings.Contains(err.Error(), want) {
				l.Errorf("got %v, want %s", err, want)
			}
		}

		var header metadata.MD
		must(c.Defragment(l.ctx, &pb.DefragmentRequest{}, grpc.Header(&header)))
		if !strings.Contains(fmt.Sprint(header.Get("etcdapi-notice")), "nothing was done") {
			l.Error(header)
		}
	})
}
