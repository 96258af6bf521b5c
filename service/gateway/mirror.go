package gateway

import (
	"context"
	"io"
	"math/rand/v2"
	"net/http"
	"time"
)

// Mirror sends copies of requests to another backend, and discards that backend's answers. A mirror never delays or
// fails the original. A request with a body is copied once the request has been answered, and only if the body fits
// Limits.ReplayBytes. Upgrades are not copied.
type Mirror struct {
	Backend Backend // its Weight and ResponseHeaders have no effect
	Share   float64 // of the requests, 0 to 1; default 1
}

// mirrorTimeout ends a copy, whose answer nobody waits for.
const mirrorTimeout = 30 * time.Second

type mirror struct {
	backend backend
	share   float64
}

func (c *compiler) compileMirrors(specs []Mirror, matches []Match) (all []mirror) {
	for i := range specs {
		faults := len(c.Faults)
		b := c.compileBackend(&specs[i].Backend, matches, streamKind{})
		c.prefixFaults(faults, "Backend", noIndex)
		all = append(all, mirror{b, c.checkShare("Share", specs[i].Share)})
		c.prefixFaults(faults, "Mirrors", i)
	}
	return all
}

// sendMirrors starts the copies of a request whose body, if any, is no longer being read.
func (x *exchange) sendMirrors(header http.Header) {
	g := x.gateway
	for i := range x.route.mirrors {
		m := &x.route.mirrors[i]
		if rand.Float64() >= m.share {
			continue
		}

		c, refused := x.newCall(&m.backend, header.Clone())
		if g.mirrors.Add(1) > int64(g.limits.Mirrors) || !x.body.isBuffered() || refused != nil {
			g.mirrors.Add(-1)
			g.counters.mirrorsDropped.Add(1)
			continue
		}

		c.retry, c.timeout = &Retry{Attempts: -1}, mirrorTimeout
		g.counters.mirrored.Add(1)
		g.work.Go(func() {
			defer g.mirrors.Add(-1)
			discardAnswer(g.ctx, c)
		})
	}
}

func discardAnswer(ctx context.Context, c *call) {
	if a, refused := c.sendWithRetries(ctx); refused == nil {
		io.Copy(io.Discard, a) //nolint:errcheck // reading it only keeps the connection usable
		a.Close()
	}
}
