package etcdapi_test

import (
	"fmt"
	"runtime"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/etcdapi"
)

var progressRequest = &pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}

// Progress must come after all events up to its revision, and before all later ones, of every watch.
func TestProgressSpeaksForAllWatchesOfAStream(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		const history, last = 400, 600
		value := make([]byte, 5000)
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
				if through[response.WatchId]++; event.Kv.ModRevision != through[response.WatchId] {
					l.Fatalf("watch %d got revision %d, want %d", response.WatchId, event.Kv.ModRevision, through[response.WatchId])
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
		stream.Send(createRequest(&pb.WatchCreateRequest{Key: []byte("future"), ProgressNotify: true, StartRevision: 100}))
		stream.Send(createRequest(&pb.WatchCreateRequest{Key: []byte("k"), ProgressNotify: true}))
		stream.Send(progressRequest) // not answered, because one watch has not begun
		began := time.Now()
		time.AfterFunc(500*time.Millisecond, func() { l.Any().Put(l.ctx, "k", nil); l.Any().Put(l.ctx, "other", nil) })
		var got []string
		for len(got) < 3 {
			if r := must(stream.Recv()); !r.Created {
				got = append(got, fmt.Sprint(time.Since(began).Truncate(500*time.Millisecond), r.WatchId, r.Header.Revision, len(r.Events)))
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
			stream.Send(createRequest(&pb.WatchCreateRequest{RangeEnd: []byte{0}, StartRevision: int64(rev), PrevKv: true, Fragment: asks}))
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

func TestClientThatDoesNotReadCostsBoundedMemoryAndMissesNothing(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		const watches, puts = 60, 2
		stream := must(l.connectTo("n0").Watch(l.ctx))
		for range watches {
			stream.Send(createRequest(&pb.WatchCreateRequest{Key: []byte("k"), StartRevision: 1}))
		}
		liveHeap := func() int64 {
			time.Sleep(time.Second)
			var m runtime.MemStats
			runtime.GC()
			runtime.ReadMemStats(&m)
			return int64(m.HeapAlloc)
		}
		before := liveHeap()
		for range puts {
			must(l.Any().Put(l.ctx, "k", make([]byte, 900_000)))
		}
		if grown := liveHeap() - before; grown > 30<<20 {
			l.Errorf("the heap has grown by %d MiB", grown>>20)
		}
		versions := map[int64]int64{}
		for events := 0; events < watches*puts; {
			response := must(stream.Recv())
			for _, event := range response.Events {
				events++
				if versions[response.WatchId]++; event.Kv.Version != versions[response.WatchId] {
					l.Fatalf("watch %d got version %d", response.WatchId, event.Kv.Version)
				}
			}
		}
	})
}
