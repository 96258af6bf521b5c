package garbage

import (
	"context"
	"errors"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
	"github.com/clusterparts/clusterparts/internal/retry"
)

const retryInterval = 10 * time.Second

// RetryRefused repeats the writes that admission has refused to [Collector.Run], until ctx ends or something fails. It
// is a loop of its own, so that no other garbage waits for a webhook that refuses or hangs.
func (c *Collector) RetryRefused(ctx context.Context) error {
	for retry.Sleep(ctx, retryInterval) {
		if c.refused.isEmpty() {
			continue
		}

		p, err := c.beginPass(ctx)
		if err != nil {
			return err
		}

		err = registry.ForEach(p.due, func(link *kube.Entry) error { return p.attendIfRefused(ctx, link) })
		if err != nil {
			return err
		}
	}

	return ctx.Err()
}

func (p *collection) attendIfRefused(ctx context.Context, link *kube.Entry) error {
	if !p.refused.has(link) {
		return nil
	}
	if err := p.attendToLink(ctx, link); !isRefusal(err) {
		return err
	}
	return nil
}

// attendUnlessRefused leaves a link to RetryRefused from its first refusal on.
func (p *collection) attendUnlessRefused(ctx context.Context, link *kube.Entry) error {
	if p.refused.has(link) {
		return nil
	}

	err := p.attendToLink(ctx, link)
	if !isRefusal(err) || ctx.Err() != nil {
		return err
	}

	t, name := targetOf(p.catalog, link)
	p.Logger.Warn("a write of the garbage collector is refused, and is tried again later",
		"kind", t.Kind, "name", name.String(), "error", err)
	p.refused.add(link)
	return nil
}

// isRefusal reports whether an error is about one object, and is neither a failure of the store nor a lost race.
func isRefusal(err error) bool {
	return errors.As(err, new(*apierrors.StatusError)) && !apierrors.IsNotFound(err) && !apierrors.IsConflict(err)
}

// refusals is a set of links. A link is in it until the link changes or is no longer due. It is safe for concurrent
// use.
type refusals struct {
	mu    sync.Mutex
	links map[kube.Name]kube.Version
}

func (r *refusals) isEmpty() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.links) == 0
}

func (r *refusals) has(link *kube.Entry) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.links[kube.NameOf(link.Meta)] == link.Version
}

// add must come after keepOnly.
func (r *refusals) add(link *kube.Entry) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.links[kube.NameOf(link.Meta)] = link.Version
}

func (r *refusals) keepOnly(due []*kube.Entry) {
	r.mu.Lock()
	defer r.mu.Unlock()

	kept := map[kube.Name]kube.Version{}
	for _, link := range due {
		if name := kube.NameOf(link.Meta); r.links[name] == link.Version {
			kept[name] = link.Version
		}
	}

	r.links = kept
}
