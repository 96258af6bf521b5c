package gateway

import (
	"time"

	"github.com/clusterparts/clusterparts/internal/netpoll"
)

// pacer lets requests run during a long computation. On one core they would otherwise wait 10 ms at a time.
type pacer struct {
	steps   int
	resumed time.Time
	yielder *netpoll.Yielder // nil before the first pause, which small computations never reach
}

// timeSlice is about what a request takes when it waits for a few others. A shorter one would starve the computation on a
// saturated core, where each pause can last 10 ms.
const timeSlice = 500 * time.Microsecond

// stepAndMaybePause is called once for each unit of work of up to a few microseconds.
func (p *pacer) stepAndMaybePause() {
	if p.steps++; p.steps%64 != 0 || time.Since(p.resumed) < timeSlice {
		return
	}
	if p.yielder == nil {
		p.yielder = netpoll.NewYielder()
	}
	p.yielder.Yield()
	p.resumed = time.Now()
}

func (p *pacer) stopPacing() {
	if p.yielder != nil {
		p.yielder.Close()
	}
}
