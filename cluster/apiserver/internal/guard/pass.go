package guard

import (
	"context"
	"net/http"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/authn"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// recheckInterval is how long a stream may outlast the revocation of its credential or of its role.
const recheckInterval = 10 * time.Second

// pass is what an authenticated request rests on.
type pass struct {
	*Guard
	credential *authn.Credential // may be nil
	needed     []*kube.Request
	malformed  error
	next       kube.Handler
}

func (p *pass) serveIfAllowed(w http.ResponseWriter, r *http.Request, q *kube.Request) error {
	if p.malformed != nil {
		return p.malformed
	}

	ctx := r.Context()
	if err := p.authorizeAll(ctx); err != nil {
		return err
	}

	if q.IsStream() {
		var watcher sync.WaitGroup
		var cancel context.CancelFunc
		ctx, cancel = context.WithCancel(ctx)
		defer watcher.Wait()
		defer cancel()
		watcher.Go(func() {
			defer cancel()
			_ = retry.CatchPanic(func() error { return p.awaitEnd(ctx) })
		})
	}

	r = r.WithContext(ctx)
	r.Header = authn.WithoutCredentials(r.Header)
	return p.next(w, r, q)
}

func (p *pass) authorizeAll(ctx context.Context) error {
	for _, q := range p.needed {
		if err := p.Authorize(ctx, q); err != nil {
			return err
		}
	}
	return nil
}

// awaitEnd returns when the request would be refused, or ctx ends.
func (p *pass) awaitEnd(ctx context.Context) (err error) {
	for err == nil {
		pause := recheckInterval
		if p.credential != nil {
			pause = min(pause, time.Until(p.credential.Ends))
		}
		if !retry.Sleep(ctx, pause) {
			return ctx.Err()
		}

		if err = p.authorizeAll(ctx); err == nil && p.credential != nil {
			err = p.Issuer.Check(ctx, p.credential)
		}
	}

	return err
}
