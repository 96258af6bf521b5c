package podevents

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
)

const (
	gatherTime   = 100 * time.Millisecond // so that the events of one start go together
	sendInterval = time.Second
	idleInterval = 10 * time.Second // after a batch that was not wanted
	sendTimeout  = 5 * time.Second

	// A batch has about this many bytes at most. Its last quarter is for warnings.
	maxBatchBytes   = 64 << 10
	maxRoutineBytes = maxBatchBytes / 4 * 3
	bytesOfEncoding = 150 // of an event, beside its texts
)

// Outbox gathers events, and counts their repeats. It is safe for concurrent use.
type Outbox struct {
	wake chan struct{}

	mu       sync.Mutex
	batch    []Event
	places   map[Topic]int // in batch
	bytes    int
	unwanted bool // the last batch was
}

// NewOutbox returns an empty outbox.
func NewOutbox() *Outbox { return &Outbox{wake: make(chan struct{}, 1)} }

// Add does not block. It drops an event for which the next batch has no room.
func (o *Outbox) Add(e Event) {
	e.Message = strings.ToValidUTF8(fmt.Sprintf("%.1024s", e.Message), "?")
	limit := maxRoutineBytes
	if e.Warning {
		limit = maxBatchBytes
	}

	o.mu.Lock()
	defer o.mu.Unlock()

	if i, isRepeat := o.places[e.Topic]; isRepeat {
		o.batch[i].Count += e.Count
		o.batch[i].Time = e.Time
		return
	}
	if o.bytes >= limit {
		return
	}

	if o.places == nil {
		o.places = map[Topic]int{}
		chans.Signal(o.wake)
	}

	o.places[e.Topic] = len(o.batch)
	o.batch = append(o.batch, e)
	o.bytes += bytesOfEncoding + len(e.Node) + len(e.Pod) + len(e.FieldPath) + len(e.Message)
}

// WantsMore reports whether events are worth sending to the outbox at present.
func (o *Outbox) WantsMore() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.bytes < maxRoutineBytes && !o.unwanted
}

// Sender passes a batch on, and reports whether the next batch is wanted soon.
type Sender func(context.Context, []Event) (wantsMore bool, _ error)

// Run sends the batches until ctx ends. A batch that fails is lost, since a second attempt might count it twice.
func (o *Outbox) Run(ctx context.Context, send Sender) {
	for {
		select {
		case <-o.wake:
		case <-ctx.Done():
			return
		}
		if !retry.Sleep(ctx, gatherTime) {
			return
		}

		limited, cancel := context.WithTimeout(ctx, sendTimeout)
		wantsMore, err := send(limited, o.takeBatch())
		cancel()

		unwanted := err == nil && !wantsMore
		o.mu.Lock()
		o.unwanted = unwanted
		o.mu.Unlock()

		if unwanted {
			retry.Sleep(ctx, idleInterval)
		} else {
			retry.Sleep(ctx, sendInterval-gatherTime)
		}
	}
}

func (o *Outbox) takeBatch() []Event {
	o.mu.Lock()
	defer o.mu.Unlock()

	batch := o.batch
	o.batch, o.places, o.bytes = nil, nil, 0
	return batch
}
