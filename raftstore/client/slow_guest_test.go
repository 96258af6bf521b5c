package client_test

import (
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
)

// The list takes several times as long as a node keeps a view for a guest. Each 20 s, a key that the guest has got
// already is deleted, another is put, and other writes outlast the history.
func TestGuestGetsInSyncAfterALongList(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		const keys = 200
		l.ctx = l.Context() // without the lab's deadline
		l.fillOwn(keys, 20_000)
		guest := l.openGuest(raftstore.Guest{Name: "g", Check: allowAll})
		m := l.newMirror(guest, raftstore.Range{From: ownKeys.Prefix})

		for i := 1; m.take() != clusterparts.Synced; i++ {
			if i > 3*keys {
				l.Fatalf("no Synced after %d events and %d resets", i, m.resets)
			}

			time.Sleep(time.Second)
			if i%20 == 0 {
				l.deleteOwn(i / 20)
				l.putOwn(0, 10)
				l.outlastHistory()
			}
		}

		m.expectInSync(0)
		l.deleteOwn(0)
		m.expectInSync(0)
		if moves := guest.Stats().Moves; moves > 0 {
			l.Errorf("the guest has lost its connection %d times", moves)
		}
	}, shortHistory)
}

func TestLongListOfAGuestKeepsARevisionThatCanBeRead(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		l.fillOwn(100, 20_000)
		listed := l.Any().Revision()
		m := l.newMirror(l.openGuest(raftstore.Guest{Name: "g", Check: allowOwn}), ownKeys)

		for m.take() != clusterparts.Synced {
			time.Sleep(time.Second)
			l.putOwn(0, 10)
		}

		if m.rev != listed || m.puts != 100 {
			l.Errorf("%d puts at revision %d, want 100 at %d", m.puts, m.rev, listed)
		}
	})
}
