package gateway

import (
	"math/rand/v2"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
)

// Fault delays or fails some requests on purpose, to test how clients cope. Delays and failures are drawn
// independently.
type Fault struct {
	Delay       time.Duration // before the request is passed on; default: none
	DelayShare  float64       // of the requests, 0 to 1; default 1
	AbortStatus int           // the answer instead of the backend's, 400 to 599; default: none
	AbortShare  float64       // of the requests, 0 to 1; default 1
}

func (c *compiler) compileFault(spec *Fault) *Fault {
	if spec == nil {
		return nil
	}
	defer c.prefixFaults(len(c.Faults), "Fault", noIndex)

	checkQuantity(c, "Delay", spec.Delay)
	if spec.AbortStatus != 0 && (spec.AbortStatus < 400 || spec.AbortStatus > 599) {
		c.Add("AbortStatus", "must be 400 to 599")
	}
	if spec.Delay == 0 && spec.AbortStatus == 0 {
		c.Add("", "must have a Delay or an AbortStatus")
	}

	return &Fault{
		spec.Delay,
		c.checkShare("DelayShare", spec.DelayShare),
		spec.AbortStatus,
		c.checkShare("AbortShare", spec.AbortShare),
	}
}

func (f *Fault) inject(x *exchange) *refusal {
	if f.Delay > 0 && rand.Float64() < f.DelayShare && !retry.Sleep(x.ctx, f.Delay) {
		return refusalOfContext(x.ctx)
	}
	if f.AbortStatus != 0 && rand.Float64() < f.AbortShare {
		return &refusal{f.AbortStatus, "injected fault"}
	}
	return nil
}
