package etcdapi_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/metadata"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/etcdapi"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

var progressRequest = &pb.WatchRequest{
	RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}},
}

// Progress must come after all events up to its revision, and before all later ones, of every watch.
func TestProgressSpeaksForAllWatchesOfAStream(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		const history, last = 400, 600
		value := make([]byte, scale.ForRace(5000, 1500))
		for range history - 1 {
			must(l.Any().Put(l.ctx, "k", value))
		}

		stream := must(l.connectTo("n0").Watch(l.ctx))
		through := map[int64]int64{1: 1, 2: history - 1, 3: 200}
		for id, rev := range through {
			stream.Send(createRequest(&pb.WatchCreateRequest{Key: []byte("k"), StartRevision: rev + 1, WatchId: id}))
		}

		go func() {
			for range last - history {
				stream.Send(progressRequest)
				must(l.Any().Put(l.ctx, "k", value))
				time.Sleep(100 * time.Microsecond)
			}
			stream.Send(progressRequest)
		}()

		for progress := int64(0); progress < last; {
			response := must(stream.Recv())
			for _, event := range response.Events {
				through[response.WatchId]++
				if event.Kv.ModRevision != through[response.WatchId] {
					l.Fatalf("watch %d got revision %d, want %d",
						response.WatchId, event.Kv.ModRevision, through[response.WatchId])
				}
			}

			if response.WatchId == -1 {
				progress = response.Header.Revision
				if through[1] != progress || through[2] != progress || through[3] != progress {
					l.Fatalf("progress at %d, while the watches are at %v", progress, through)
				}
			}
		}
	})
}

func TestIdleWatchIsNotifiedIfItHasAsked(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		stream := must(l.dial(l.serve("n0", etcdapi.Config{ProgressInterval: time.Second}), nil).Watch(l.ctx))
		stream.Send(createRequest(&pb.WatchCreateRequest{Key: []byte("silent")}))
		stream.Send(createRequest(&pb.WatchCreateRequest{
			Key:            []byte("future"),
			ProgressNotify: true,
			StartRevision:  100,
		}))

		stream.Send(createRequest(&pb.WatchCreateRequest{Key: []byte("k"), ProgressNotify: true}))
		stream.Send(progressRequest) // not answered, because one watch has not begun
		began := time.Now()
		time.AfterFunc(500*time.Millisecond, func() { l.Any().Put(l.ctx, "k", nil); l.Any().Put(l.ctx, "other", nil) })

		var got []string
		for len(got) < 3 {
			if r := must(stream.Recv()); !r.Created {
				got = append(got, fmt.Sprint(time.Since(began).Truncate(500*time.Millisecond), r.WatchId,
					r.Header.Revision, len(r.Events)))
			}
		}

		if got := strings.Join(got, ", "); got != "500ms 2 2 1, 2s 2 3 0, 3s 2 3 0" {
			l.Error(got)
		}
	})
}

func TestOnlyAWatchThatAsksGetsFragments(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		for i := range 3 {
			must(l.Any().Put(l.ctx, fmt.Sprint("k", i), make([]byte, 600_000)))
		}

		_, rev, _ := l.Any().DeleteRange(l.ctx, raftstore.Range{})
		c := l.connectTo("n0")
		for asks, want := range map[bool]string{true: "[1 true 1 true 1 false]", false: "[3 false]"} {
			stream := must(c.Watch(l.ctx))
			stream.Send(createRequest(&pb.WatchCreateRequest{
				RangeEnd:      []byte{0},
				StartRevision: int64(rev),
				PrevKv:        true,
				Fragment:      asks,
			}))

			var got []any
			for r := must(stream.Recv()); r.Created || r.Fragment; {
				r = must(stream.Recv())
				got = append(got, len(r.Events), r.Fragment)
			}

			if fmt.Sprint(got) != want {
				l.Errorf("got %v, want %s", got, want)
			}
		}
	})
}

func TestEventsOfATransactionComeInItsOrder(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		c := l.connectTo("n0")
		must(c.Txn(l.ctx, &pb.TxnRequest{Success: []*pb.RequestOp{putOp("c"), nestedOp(putOp("a")), putOp("b")}}))
		stream := must(c.Watch(l.ctx))
		stream.Send(createRequest(&pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte("z"), StartRevision: 1}))
		must(stream.Recv())

		got := ""
		for _, event := range must(stream.Recv()).Events {
			got += string(event.Kv.Key)
		}

		if got != "cab" {
			l.Error(got)
		}
	})
}

func TestClientThatDoesNotReadCostsBoundedMemoryAndMissesNothing(t *testing.T) {
	scale.Gate(t)

	for name, c := range map[string]struct{ streams, watches, puts, valueBytes int }{
		"many streams": {4, 1, 6, 500_000}, "large values": {1, 10, 2, 500_000}, "many watches": {1, 100, 14, 5000},
	} {
		inLab(t, 1, func(l *lab) {
			first := must(l.Any().Put(l.ctx, "other", nil)) + 1
			for range c.puts {
				must(l.Any().Put(l.ctx, "k", make([]byte, c.valueBytes)))
			}

			client := l.connectTo("n0")
			must(client.Range(l.ctx, &pb.RangeRequest{Key: []byte("other")}))
			liveHeap := func() int {
				time.Sleep(time.Second)
				return leak.HeapBytes()
			}

			before := liveHeap()
			streams := make([]pb.Watch_WatchClient, c.streams)
			for i := range streams {
				streams[i] = must(client.Watch(l.ctx))
				for range c.watches {
					streams[i].Send(createRequest(&pb.WatchCreateRequest{
						Key:           []byte("k"),
						StartRevision: int64(first),
					}))
				}
			}

			// This includes what the client has buffered, and each watch's own state.
			grown := (liveHeap() - before) / c.streams
			l.Logf("%s: %d KiB for each stream", name, grown>>10)
			if grown > 2<<20 {
				l.Error("that is too much")
			}

			for _, stream := range streams {
				versions := map[int64]int64{}
				for events := 0; events < c.watches*c.puts; {
					response := must(stream.Recv())
					for _, event := range response.Events {
						events++
						versions[response.WatchId]++
						if event.Kv.Version != versions[response.WatchId] {
							l.Fatalf("%s: watch %d got version %d", name, response.WatchId, event.Kv.Version)
						}
					}
				}
			}
		})
	}
}

func TestWatchThatIsFarBehindStarvesNoOther(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		const backlog = 100
		for range backlog {
			must(l.Any().Put(l.ctx, "busy", make([]byte, 50_000)))
		}

		stream := must(l.connectTo("n0").Watch(l.ctx))
		stream.Send(createRequest(&pb.WatchCreateRequest{Key: []byte("quiet"), WatchId: 1}))
		stream.Send(createRequest(&pb.WatchCreateRequest{Key: []byte("busy"), WatchId: 2, StartRevision: 1}))
		time.Sleep(time.Second)
		must(l.Any().Put(l.ctx, "quiet", nil))

		before := 0
		for r := must(stream.Recv()); r.Created || r.WatchId == 2; r = must(stream.Recv()) {
			before += len(r.Events)
			time.Sleep(time.Millisecond) // a slow client
		}

		if before > backlog/3 {
			l.Errorf("the event came after %d of the other watch", before)
		}
	})
}

func TestWatchThatIsOpenedDuringAnElectionOutlastsIt(t *testing.T) {
	inLab(t, 3, func(l *lab) {
		leader, name := l.Leader().Stats().Name, l.Follower().Stats().Name
		c := l.connectTo(name)
		must(c.Put(l.ctx, &pb.PutRequest{Key: []byte("k")}))
		l.Partition([]string{"app", name})
		l.Kill(leader)
		l.Until("it has no leader", func() bool { return l.Node(name).Stats().Leader == "" })
		time.Sleep(500 * time.Millisecond)
		stream := must(c.Watch(metadata.AppendToOutgoingContext(l.ctx, "hasleader", "true")))
		stream.Send(createRequest(&pb.WatchCreateRequest{Key: []byte("k")}))
		if _, err := stream.Recv(); err != nil {
			l.Fatal(err)
		}

		l.Heal()
		time.Sleep(5 * time.Second)
		must(c.Put(l.ctx, &pb.PutRequest{Key: []byte("k")}))
		if r, err := stream.Recv(); len(r.GetEvents()) != 1 {
			l.Error(r, err)
		}
	})
}

func TestBurstOfResponsesLetsTheNextEventsJoin(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		const watches, puts = 100, 20
		stream := must(l.connectTo("n0").Watch(l.ctx))
		for range watches {
			stream.Send(createRequest(&pb.WatchCreateRequest{Key: []byte("k")}))
			must(stream.Recv())
		}

		go func() {
			for range puts {
				time.Sleep(time.Millisecond)
				l.Any().Put(l.ctx, "k", nil)
			}
		}()

		began, responses := time.Now(), 0
		for events := 0; events < watches*puts; responses++ {
			events += len(must(stream.Recv()).Events)
		}

		if took := time.Since(began); responses > watches*puts/2 || took > 50*time.Millisecond {
			l.Errorf("%d responses in %v", responses, took)
		}
	})
}

func TestWatchesThatShareAReaderBeginAndEndAlone(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		stream, key := must(l.connectTo("n0").Watch(l.ctx)), []byte("k")
		put := func(size int) int64 { return int64(must(l.Any().Put(l.ctx, "k", make([]byte, size)))) }

		first := put(0) + 1
		for id, from := range []int64{0, 0, first + 1, first + 20} {
			stream.Send(createRequest(&pb.WatchCreateRequest{Key: key, WatchId: int64(id + 1), StartRevision: from}))
			must(stream.Recv())
		}

		stream.Send(&pb.WatchRequest{
			RequestUnion: &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{WatchId: 1}},
		})
		if r := must(stream.Recv()); !r.Canceled || l.Any().Stats().Watchers > 2 { // the server may watch its own rows
			l.Errorf("%v; %d calls of History", r, l.Any().Stats().Watchers)
		}

		for range 20 { // the client does not read, so the reader falls behind
			time.Sleep(time.Millisecond)
			put(200_000)
		}

		l.Any().Compact(l.ctx, uint64(put(0)))
		got := map[int64]string{}
		for got[4] == "" {
			r := must(stream.Recv())
			if len(r.Events) > 0 && got[r.WatchId] == "" {
				got[r.WatchId] = fmt.Sprint("from ", r.Events[0].Kv.ModRevision-first)
			} else if r.Canceled {
				got[r.WatchId] += fmt.Sprint(", compacted at ", r.CompactRevision-first)
			}
		}

		if want := "map[2:from 0, compacted at 20 3:from 1, compacted at 20 4:from 20]"; fmt.Sprint(got) != want {
			l.Error(got)
		}
	}, raftstoretest.Configure(func(cfg *raftstore.Config) { cfg.HistoryBytes = 1 << 20 }))
}

// The client reads nothing while a burst in its range fills the stream's queue, and other keys fill the history.
func TestSlowWatchIsNotOvertakenByOtherKeys(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		stream := must(l.connectTo("n0").Watch(l.ctx))
		stream.Send(createRequest(&pb.WatchCreateRequest{Key: []byte("k"), PrevKv: true}))
		must(stream.Recv())

		for i := range 80 {
			key := "other"
			if i < 12 {
				key = "k"
			}
			must(l.Any().Put(l.ctx, key, make([]byte, 50_000)))
			time.Sleep(time.Millisecond)
		}

		for version := int64(0); version < 12; {
			r := must(stream.Recv())
			if r.Canceled {
				l.Fatalf("canceled after %d changes", version)
			}
			for _, event := range r.Events {
				if event.PrevKv.GetVersion() != version || event.Kv.Version != version+1 {
					l.Errorf("version %d follows %d, want %d", event.Kv.Version, event.PrevKv.GetVersion(), version)
				}
				version++
			}
		}
	}, raftstoretest.Configure(func(cfg *raftstore.Config) { cfg.HistoryBytes = 1 << 20 }))
}
