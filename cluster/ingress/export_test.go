package ingress

import (
	"context"
	"iter"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// LateAddon is Addon with a gateway that gets each service with its endpoints so many nanoseconds late.
func LateAddon(cfg Config, lateness *atomic.Int64) cluster.Addon {
	late := Addon(cfg)
	late.Open = func(n *cluster.Node) (cluster.Attachment, error) {
		if n.IsWorker() {
			return openWorker(cfg, n)
		}

		a, err := open(cfg, n)
		if err != nil {
			return cluster.Attachment{}, err
		}

		a.endpoints = func(ctx context.Context) iter.Seq2[clusterparts.Event[clusterparts.Service], error] {
			return func(yield func(clusterparts.Event[clusterparts.Service], error) bool) {
				for ev, err := range n.Endpoints.Watch(ctx) {
					if ev.Op == clusterparts.Put {
						retry.Sleep(ctx, time.Duration(lateness.Load()))
					}
					if !yield(ev, err) {
						return
					}
				}
			}
		}

		return a.attachment(), nil
	}

	return late
}
