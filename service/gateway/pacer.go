package gateway

import (
	"time"

	"github.com/clusterparts/clusterparts/internal/netpoll"
)

// pacer lets requests run during a long computation. On one core they would otherwise wait 10 ms at a time.
type pacer struct {
	steps   int
	resumed time.Time
	slice   time.Duration    // 0: the shortest
	yielder *netpoll.Yielder // nil before the first pause, which small computations never reach
}

// A time slice is a quarter of the last pause, within these bounds. The shortest is about what one request takes. It
// would starve the computation on a saturated core, where each pause can last 10 ms, and where requests wait that long
// for each other.
const shortestSlice, longestSlice = 100 * time.Microsecond, 500 * time.Microsecond

// stepAndMaybePause is called once for each unit of work of up to a few microseconds.
func (p *pacer) stepAndMaybePause() {
	p.steps++
	if p.steps%32 != 0 || time.Since(p.resumed) < max(p.slice, shortestSlice) {
		return
	}
	if p.yielder == nil {
		p.yielder = netpoll.NewYielder()
	}

	paused := time.Now()
	p.yielder.Yield()
	p.resumed = time.Now()
	p.slice = min(p.resumed.Sub(paused)/4, longestSlice)
}

func (p *pacer) stopPacing() {
	if p.yielder != nil {
		p.yielder.Close()
	}
}
