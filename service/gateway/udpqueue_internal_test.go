package gateway

import (
	"sync/atomic"
	"testing"
)

func TestWaitingDatagramsAreBoundedOverAllSessions(t *testing.T) {
	var total atomic.Int64
	queues := make([]datagramQueue, 10_000)
	datagram, held := make([]byte, 4000), 0
	for i := range queues {
		q := &queues[i]
		q.total = &total
		for q.tryPush(datagram) {
			held += len(datagram)
		}

		if i < 4096 && len(q.datagrams) == 0 {
			t.Fatalf("floods leave no room for the first datagram of session %d", i)
		}
	}

	if held > 64<<20 {
		t.Errorf("%d bytes wait", held)
	}

	for i := range queues {
		queues[i].closeAndTake()
	}
	if total.Load() != 0 || queues[0].tryPush(nil) {
		t.Errorf("closed queues hold %d bytes", total.Load())
	}
}
