package guard

import (
	"context"
	"errors"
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
	credential   *authn.Credential // may be nil
	needsReplica bool
	needed       []*kube.Request
	malformed    error
	next         kube.Handler
}

func (p *pass) serveIfAllowed(w http.ResponseWriter, r *http.Request, q *kube.Request) error {
	if p.malformed != nil {
		return p.malformed
	}

	ctx := r.Context()
	if err := p.check(ctx); err != nil {
		if errors.Is(err, errCutOff) {
			w.Header().Set("Connection", "close") // also with HTTP/2; only a new one can lead to another server
		}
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

// check returns nil if the request may be served now. The replica comes first, since it may catch up with a revocation.
func (p *pass) check(ctx context.Context) error {
	if p.needsReplica {
		if err := p.Replica.check(ctx); err != nil {
			return err
		}
	}

	if p.credential != nil {
		err := p.Issuer.Check(ctx, p.credential)
		if errors.Is(err, authn.ErrInvalid) {
			return errBadCredentials
		}
		if err != nil {
			return err
		}
	}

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
		if p.needsReplica {
			pause = min(pause, p.Replica.timeLeft())
		}

		if !retry.Sleep(ctx, pause) {
			return ctx.Err()
		}

		err = p.check(ctx)
	}

	return err
}
