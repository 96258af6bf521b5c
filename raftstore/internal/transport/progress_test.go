package transport

import (
	"fmt"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

func TestMain(m *testing.M) { leak.Main(m) }

func TestProgressTracker(t *testing.T) {
	var a progressTracker
	ids := []datadir.NodeID{"a", "b", "c"}
	now := time.Unix(1000, 0)
	look := func(term, index uint64, hold time.Duration) string {
		due, fresh, held := a.followersToNotify(ids, term, index, hold, now)
		names := func(ps []*followerProgress) (s string) {
			for _, p := range ps {
				s += string(p.ID)
			}
			return s
		}
		return fmt.Sprint(names(due), "/", names(fresh), " ", held)
	}

	check := func(what, got, want string) {
		t.Helper()
		if got != want {
			t.Errorf("%s: %s, want %s", what, got, want)
		}
	}

	check("nobody has it", look(1, 10, 0), "/ false")
	a.recordAck("a", 1, 10, 9)
	a.recordAck("b", 1, 9, 9)
	a.recordAck("c", 1, 12, 20)
	check("a has it and was not told, c knows", look(1, 10, 0), "a/a false")
	check("a second time", look(1, 10, 0), "a/ false")
	check("a's callers wait for nothing", look(1, 10, time.Second), "/ true")
	a.recordRequest("a", now)
	a.recordRequest("unknown", now)
	check("they do", look(1, 10, time.Second), "a/ false")
	a.recordAck("a", 1, 8, 8) // late
	check("a late answer", look(1, 10, 0), "a/ false")
	a.recordAck("a", 1, 10, 10)
	check("told", look(1, 10, 0), "/ false")
	check("c has more", look(1, 12, 0), "/ false")
	a.recordAck("b", 2, 13, 12)
	check("another term", look(2, 13, 0), "b/b false")
	a.recordAck("c", 1, 20, 10)
	check("an answer of the last term", look(2, 13, 0), "b/ false")
	check("the last term", look(1, 10, 0), "/ false")
}

// Another leader may have truncated what was acknowledged in an earlier term, unless it was committed.
func TestDurableIndex(t *testing.T) {
	var a progressTracker
	a.recordAck("a", 1, 10, 7)
	if same, later := a.durableIndex("a", 1), a.durableIndex("a", 3); same != 10 || later != 7 {
		t.Errorf("%d in the same term, %d in a later one", same, later)
	}
	a.recordAck("b", 3, 5, 9)
	if first, lagging := a.durableIndex("a", 3), a.durableIndex("b", 4); first != 7 || lagging != 5 {
		t.Errorf("%d, and %d for one that lacks committed entries", first, lagging)
	}
}
