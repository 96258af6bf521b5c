package apiserver

import (
	"context"
	"net/http"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// followMajority ends w.inTouch when the replica has known no leader for about Failover, and renews it afterwards. It
// asks no other node.
func (w *wiring) followMajority(ctx context.Context) error {
	const looks = 4
	for missed := 0; retry.Sleep(ctx, w.node.Config().Failover/looks); {
		if s := w.node.Store.Stats(); s.Leader != "" || s.DiskFull { // with a full disk, it is the only voter
			missed = 0
			if w.inTouch.Load().ctx.Err() != nil {
				w.inTouch.Store(newPeriod())
			}
			continue
		}

		missed++
		if missed >= looks {
			w.inTouch.Load().end()
		}
	}

	return nil
}

// syncReplica is the proof that the server is not cut off.
func (w *wiring) syncReplica(ctx context.Context) error {
	if w.node.Store.Stats().DiskFull { // it is the only voter, so nothing can have been written elsewhere
		return nil
	}
	return w.registry.Sync(ctx)
}

// chooseTimeout spares a client the wait for a majority that has long been missing.
func (w *wiring) chooseTimeout() time.Duration {
	if w.inTouch.Load().ctx.Err() != nil && w.node.Store.Stats().Leader == "" {
		return 5 * time.Second
	}
	return requestTimeout
}

type period struct {
	ctx context.Context
	end context.CancelFunc
}

func newPeriod() *period {
	ctx, end := context.WithCancel(context.Background())
	return &period{ctx, end}
}

// watchWhileInTouch keeps a client from taking the silence of a server that is cut off for that of the cluster.
func (w *wiring) watchWhileInTouch(out http.ResponseWriter, r *http.Request, q *kube.Request, next kube.Handler) error {
	inTouch := w.inTouch.Load().ctx
	if inTouch.Err() != nil {
		out.Header().Set("Connection", "close") // also with HTTP/2; only a new one can lead to another server
		out.Header().Set("Retry-After", "1")
		return apierrors.NewServiceUnavailable("this server is cut off from the majority")
	}

	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	defer context.AfterFunc(inTouch, cancel)()

	return next(out, r.WithContext(ctx), q)
}
