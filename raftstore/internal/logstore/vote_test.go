package logstore

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

// The node once voted for "old". It crashed in term 5, after it had stored the term of its vote for another node.
func TestHalfStoredVoteElectsNobody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := openLogStore(t, disk.New(), func(err error) { t.Error(err) })
		err := errors.Join(
			l.Set([]byte("LastVoteCand"), []byte("old")),
			l.StoreLogs(makeEntries(1, 9)),
			l.SetUint64([]byte("CurrentTerm"), 5),
			l.SetUint64([]byte("LastVoteTerm"), 5),
		)
		if err != nil {
			t.Fatal(err)
		}

		candidates := startVoter(t, l)
		for _, c := range []struct {
			why, candidate  string
			term, lastIndex uint64
			granted         bool
		}{
			{"its log lacks entries", "old", 5, 3, false},
			{"the vote may have been given", "other", 5, 9, false},
			{"the term is new", "old", 6, 9, true},
			{"the vote has been given", "other", 6, 9, false},
			{"it has the vote, and asks again", "old", 6, 9, true},
		} {
			request := raft.RequestVoteRequest{
				RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, Addr: []byte(c.candidate)},
				Term:      c.term, LastLogIndex: c.lastIndex, LastLogTerm: c.lastIndex / 3,
			}

			var response raft.RequestVoteResponse
			if err := candidates.RequestVote("voter", "voter", &request, &response); err != nil {
				t.Fatal(err)
			}
			if response.Granted != c.granted {
				t.Errorf("%s in term %d: granted is %v, although %s", c.candidate, c.term, response.Granted, c.why)
			}
		}
	})
}

// startVoter runs Raft on l, and returns a transport that reaches it as "voter".
func startVoter(t *testing.T, l *Store) raft.Transport {
	t.Helper()
	_, voter := raft.NewInmemTransport("voter")
	_, candidates := raft.NewInmemTransport("candidates")
	candidates.Connect("voter", voter)

	cfg := raft.DefaultConfig()
	cfg.LocalID = "voter"
	cfg.Logger = hclog.NewNullLogger()
	r, err := raft.NewRaft(cfg, &raft.MockFSM{}, l, l, raft.NewInmemSnapshotStore(), voter)
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() { _ = r.Shutdown().Error() })
	return candidates
}
