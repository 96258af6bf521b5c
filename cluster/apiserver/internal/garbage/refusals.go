package garbage

import (
	"context"
	"errors"
	"hash/crc32"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/eventlog"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
	"github.com/clusterparts/clusterparts/internal/retry"
)

const (
	retryInterval = 10 * time.Second
	// maxMessages bounds the events of one link, since a webhook may word each refusal differently.
	maxMessages = 10
)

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

		if err := c.storeRefusals(ctx); err != nil {
			return err
		}
	}

	return ctx.Err()
}

func (p *collection) attendIfRefused(ctx context.Context, link *kube.Entry) error {
	if !p.refused.has(link) {
		return nil
	}

	err := p.attendToLink(ctx, link)
	if !isRefusal(err) || ctx.Err() != nil {
		return err
	}

	return p.noteRefusal(ctx, link, err)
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
	return p.noteRefusal(ctx, link, err)
}

// noteRefusal prepares an event on the link's object, since the object's users may be unable to read the log.
func (p *collection) noteRefusal(ctx context.Context, link *kube.Entry, refusal error) error {
	t, name := targetOf(p.catalog, link)
	e, err := p.Registry.Read(ctx, t.View, name)
	if err != nil || e == nil {
		return err
	}

	p.refused.addWarning(link, eventlog.Warning{
		About: corev1.ObjectReference{
			APIVersion: t.GroupVersion().String(),
			Kind:       t.Kind,
			Namespace:  name.Namespace,
			Name:       name.Name,
			UID:        e.Meta.UID,
		},
		Reason:  "FailedGarbageCollection",
		Message: "the garbage collector's write is refused, and is tried again later: " + refusal.Error(),
	})
	return nil
}

// storeRefusals stores the events from noteRefusal.
func (c *Collector) storeRefusals(ctx context.Context) error {
	return eventlog.StoreWarnings(ctx, c.Store, c.refused.takeWarnings())
}

// isRefusal reports whether an error is about one object, and is neither a failure of the store nor a lost race.
func isRefusal(err error) bool {
	return errors.As(err, new(*apierrors.StatusError)) && !apierrors.IsNotFound(err) && !apierrors.IsConflict(err)
}

// refusals is a set of links. A link is in it until the link changes or is no longer due. It is safe for concurrent
// use.
type refusals struct {
	mu       sync.Mutex
	links    map[kube.Name]*refusedLink
	warnings []eventlog.Warning // that are yet to be stored
}

type refusedLink struct {
	version kube.Version
	told    []uint32 // the checksums of the messages that have an event
}

// findLink returns nil if a link is not in the set. It needs mu.
func (r *refusals) findLink(link *kube.Entry) *refusedLink {
	if found := r.links[kube.NameOf(link.Meta)]; found != nil && found.version == link.Version {
		return found
	}
	return nil
}

func (r *refusals) isEmpty() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.links) == 0
}

func (r *refusals) has(link *kube.Entry) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.findLink(link) != nil
}

// add must come after keepOnly.
func (r *refusals) add(link *kube.Entry) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.links[kube.NameOf(link.Meta)] = &refusedLink{version: link.Version}
}

func (r *refusals) keepOnly(due []*kube.Entry) {
	r.mu.Lock()
	defer r.mu.Unlock()

	kept := map[kube.Name]*refusedLink{}
	for _, link := range due {
		if found := r.findLink(link); found != nil {
			kept[kube.NameOf(link.Meta)] = found
		}
	}

	r.links = kept
}

// addWarning passes over a message that the link has had. A warning that finds no room comes again with the next try.
func (r *refusals) addWarning(link *kube.Entry, w eventlog.Warning) {
	r.mu.Lock()
	defer r.mu.Unlock()

	found, sum := r.findLink(link), crc32.ChecksumIEEE([]byte(w.Message))
	if found == nil || slices.Contains(found.told, sum) || len(found.told) == maxMessages ||
		len(r.warnings) == eventlog.MaxWarnings {
		return
	}

	found.told, r.warnings = append(found.told, sum), append(r.warnings, w)
}

func (r *refusals) takeWarnings() []eventlog.Warning {
	r.mu.Lock()
	defer r.mu.Unlock()

	taken := r.warnings
	r.warnings = nil
	return taken
}
