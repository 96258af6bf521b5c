package netpolicy

import (
	"context"
	"fmt"
	"iter"
	"log/slog"
	"net/netip"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/internal/watch"
)

// TrackerConfig is the configuration of a Tracker. The zero value works.
type TrackerConfig struct {
	// Logger receives a line for each object that is rejected or has Unread fields, and another if the reason changes.
	// After the first Sync, it also gets a line for each namespace that has pods and is not set. Default: none.
	Logger *slog.Logger
}

// TrackerStats counts the objects that a Tracker holds and has rejected.
type TrackerStats struct {
	Namespaces, Pods, Nodes, Policies int
	Groups                            int    // distinct peer selectors, CIDR blocks and domain names in rules
	Identities                        int    // sets of addresses that the rules can distinguish
	Classes                           int    // distinct sets of policies that apply to a pod in one direction and tier
	Refused                           uint64 // values rejected since NewTracker
	Unread                            int    // pods and nodes that count without their Unread fields
	WithoutNamespace                  int    // pods whose namespace is not set; see Tracker.SetNamespace
}

// Tracker maintains Policies incrementally as objects change. Changing a pod recomputes that pod, changing a policy
// recomputes the pods that it selects, and each distinct selector is compiled once. The work is deferred until the next
// read, so a batch of changes recomputes each pod only once.
//
// A Tracker has no goroutine, clock or I/O, and is safe for concurrent use. A Tracker copies the objects passed to it,
// so the caller may edit an object and set it again. The tracker's content may be incomplete before the first Sync;
// Watch, Admit and [Enforcer.Follow] wait for the first Sync.
type Tracker struct {
	reached watch.Revision
	// allNames is true while the tracker is synced and no policy has RestrictDNS, so that a query takes no lock.
	allNames atomic.Bool

	mu         sync.Mutex
	builder    any           // see builderOf
	deferred   *deferredPods // nil once all pods are in the builder
	names      domainCache
	rejections *validation.Rejections
	unread     *validation.Rejections
	unset      *validation.Rejections // the namespaces that have pods and are not set
	rev        uint64
	synced     bool
	cached     *Policies     // nil after a change
	changed    chan struct{} // closed at the next change; nil while nobody waits
}

// NewTracker returns an empty, unsynced tracker.
func NewTracker(cfg TrackerConfig) (*Tracker, error) {
	log := cfg.Logger
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}

	return &Tracker{
		builder:    newSnapshotBuilder(snapshot{}),
		rejections: validation.NewRejections(log, "netpolicy: invalid object rejected"),
		deferred:   &deferredPods{byNamespace: map[string]map[string]*deferredPod{}},
		unread:     validation.NewRejections(log, "netpolicy: policies do not see the unread fields of an object"),
		unset:      validation.NewRejections(log, "netpolicy: a namespace has pods and is not set"),
	}, nil
}

// SetNamespace adds or updates a namespace. Selectors that need the labels of a namespace that is not set fail closed,
// as [World] describes. The tracker logs such a namespace, and counts its pods in TrackerStats.WithoutNamespace.
func (t *Tracker) SetNamespace(n clusterparts.Namespace) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := t.rejections.Record("Namespace "+n.Name, validateNamespaceInput(n)); err != nil {
		return err
	}
	if builderOf(t).putNamespace(n.Name, n.Labels, true) {
		t.invalidatePolicies()
	}

	t.logIfUnset(n.Name)
	return nil
}

// DeleteNamespace removes a namespace; its pods and policies stay until they are deleted.
func (t *Tracker) DeleteNamespace(key string) error {
	return t.deleteObject("Namespace "+key, func() bool {
		defer t.logIfUnset(key)
		return builderOf(t).putNamespace(key, nil, false)
	})
}

// SetNode adds or updates a node. Traffic from the node's addresses always reaches the pods that run on the node.
func (t *Tracker) SetNode(n clusterparts.Node) error { return t.SetMachine(n, nil) }

// SetMachine is SetNode for a node whose machine has further addresses. Only the Deny rules of a policy with
// [AnnotationWholeNodes] match those.
func (t *Tracker) SetMachine(n clusterparts.Node, further []netip.Addr) error {
	t.mu.Lock()
	defer t.mu.Unlock()

	if err := t.rejections.Record("Node "+n.Name, validateMachine(n, further)); err != nil {
		return err
	}

	_ = t.unread.Record("Node "+n.Name, unreadError(n.Unread))
	if builderOf(t).putNode(n, further...) {
		t.invalidatePolicies()
	}

	return nil
}

// DeleteNode removes a node.
func (t *Tracker) DeleteNode(key string) error {
	return t.deleteObject("Node "+key, func() bool { return builderOf(t).deleteNode(key) })
}

// SetPod adds or updates a pod. Names are validated as leniently as [World] describes.
func (t *Tracker) SetPod(p clusterparts.Pod) error {
	t.mu.Lock()
	defer t.mu.Unlock()

	object := "Pod " + p.Namespace + "/" + p.Name
	if err := t.rejections.Record(object, podFaults(p).Err()); err != nil {
		return err
	}

	_ = t.unread.Record(object, unreadError(p.Unread))

	p = clonePod(p)
	var changed bool
	if t.deferred != nil && t.deferred.putPod(&p) {
		changed = builderOf(t).deletePod(object[len("Pod "):])
	} else {
		changed = builderOf(t).putPod(p)
	}

	if changed {
		t.invalidatePolicies()
	}

	t.logIfUnset(p.Namespace)
	return nil
}

// DeletePod removes a pod.
func (t *Tracker) DeletePod(key string) error {
	return t.deleteObject("Pod "+key, func() bool {
		namespace, _, _ := strings.Cut(key, "/")
		defer t.logIfUnset(namespace)

		if t.deferred != nil {
			t.deferred.dropKey(key)
		}
		return builderOf(t).deletePod(key)
	})
}

// SetPolicy adds or updates a policy. An invalid policy returns an error and fails closed: the pods that it selects are
// isolated in its directions until a valid version arrives, so that a mistake in a rule does not leave them open. If
// its name or pod selector is unusable too, the previous version stays.
func (t *Tracker) SetPolicy(p NetworkPolicy) error {
	t.mu.Lock()
	defer t.mu.Unlock()

	err := t.rejections.Record(kindNetworkPolicy+" "+p.Key(), p.Validate())
	if err != nil {
		closed, ok := p.denyAllFallback()
		if !ok {
			return err
		}
		p = closed
	}

	t.putPolicyIfChanged(p.compile())
	return err
}

// putPolicyIfChanged stores p unless an equal policy is stored already.
func (t *Tracker) putPolicyIfChanged(p *compiledPolicy) {
	t.indexDeferredPods()
	if !reflect.DeepEqual(builderOf(t).policySource(p.key), p.source) {
		builderOf(t).putPolicy(p)
		t.invalidatePolicies()
	}
}

// DeletePolicy removes a policy.
func (t *Tracker) DeletePolicy(key string) error {
	return t.deleteObject(kindNetworkPolicy+" "+key, func() bool { return builderOf(t).deletePolicy(key) })
}

// SetClusterPolicy adds or updates a ClusterPolicy. An invalid policy returns an error, but still takes effect if its
// name, tier and subject are valid. The policy's invalid rules then fail closed: an Accept rule matches nothing, and
// any other rule denies everything. Otherwise the previous version stays.
func (t *Tracker) SetClusterPolicy(p ClusterPolicy) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	err := t.rejections.Record(kindClusterPolicy+" "+p.Key(), p.Validate())
	if err == nil || p.hasValidScope() {
		t.putPolicyIfChanged(p.compile())
		t.noteRestrictions()
	}
	return err
}

// DeleteClusterPolicy removes a ClusterPolicy.
func (t *Tracker) DeleteClusterPolicy(key string) error {
	return t.deleteObject(kindClusterPolicy+" "+key, func() bool {
		defer t.noteRestrictions()
		return builderOf(t).deletePolicy(clusterPolicyKey(key))
	})
}

// Resolved records that a domain name resolved to addrs. Rules for that name match each address from now on for ttl,
// and at least a second; call Expire to remove expired addresses. Pass the name that the client queried, even if it is
// an alias. At most 50,000 addresses are cached; beyond that, the addresses that expire first are evicted.
//
// To wait until the kernel allows the addresses, use [Enforcer.Resolved] instead.
func (t *Tracker) Resolved(now time.Time, name string, addrs []netip.Addr, ttl time.Duration) error {
	name, err := validateAnswer(name, addrs, ttl)
	if err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.applyNameChanges(t.names.recordAnswer(now, name, addrs, ttl))
	return nil
}

// Expire removes the resolved addresses that have expired by now. Expire returns the next expiry, or the zero time if
// there is none.
func (t *Tracker) Expire(now time.Time) time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.applyNameChanges(t.names.removeExpired(now))
	return t.names.earliestExpiry()
}

func (t *Tracker) applyNameChanges(changed []domainAddr) {
	for _, x := range changed {
		builderOf(t).setDomainAddr(x.domain, x.addr, t.names.isCached(x))
		t.invalidatePolicies()
	}
}

// Sync declares that the tracker holds a complete snapshot as of revision rev.
func (t *Tracker) Sync(rev uint64) error {
	t.mu.Lock()
	isFirst := !t.synced
	if !t.synced || rev > t.rev {
		t.synced, t.rev = true, max(t.rev, rev)
		t.invalidatePolicies()
	}

	if isFirst {
		t.noteRestrictions()
		for namespace := range t.namespacesInUse() {
			t.logIfUnset(namespace)
		}
	}
	t.mu.Unlock()

	t.reached.Set(rev)
	return nil
}

// WaitRevision waits until Sync has been called with rev or later (0: at all), or returns ctx's error.
func (t *Tracker) WaitRevision(ctx context.Context, rev uint64) error {
	return t.reached.Wait(ctx, rev)
}

// Policies returns an immutable snapshot of the current state, in time proportional to the changes since the last
// snapshot. Policies returns the same pointer while nothing changes.
func (t *Tracker) Policies() *Policies {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.policiesLocked()
}

func (t *Tracker) policiesLocked() *Policies {
	t.indexDeferredPods()
	return t.withoutDeferredPods()
}

func (t *Tracker) withoutDeferredPods() *Policies {
	if t.cached == nil {
		t.cached = &Policies{state: new(builderOf(t).buildSnapshot()), rev: t.rev, synced: t.synced}
		t.cached.reached = new(sync.Map)
	}
	return t.cached
}

// Admit waits for the first Sync, or for ctx to end, and then calls [Policies.Admit] on the current snapshot. For
// service/proxy, use [AdmitFunc].
func (t *Tracker) Admit(ctx context.Context, client, target netip.AddrPort, proto clusterparts.Protocol) error {
	if err := t.reached.Wait(ctx, 0); err != nil {
		return fmt.Errorf("netpolicy: waiting for policies: %w", err)
	}
	t.mu.Lock()
	p := t.withoutDeferredPods() // while there are any, there is no policy to tell pods apart
	t.mu.Unlock()
	return p.Admit(ctx, client, target, proto)
}

// WatchKey is the only key that [Tracker.Watch] uses.
const WatchKey = "policies"

// Watch yields whole snapshots under WatchKey. After the first Sync it yields a Put with the current snapshot and
// Synced, then a Put for each later snapshot, or Progress if only the revision advanced. A slow consumer skips to the
// latest snapshot. The last pair carries ctx's error.
func (t *Tracker) Watch(ctx context.Context) iter.Seq2[clusterparts.Event[*Policies], error] {
	return func(yield func(clusterparts.Event[*Policies], error) bool) {
		var last *Policies
		for {
			t.mu.Lock()
			var now *Policies
			if t.synced {
				now = t.policiesLocked()
			}
			if t.changed == nil {
				t.changed = make(chan struct{})
			}

			changed := t.changed
			t.mu.Unlock()
			if err := ctx.Err(); err != nil {
				yield(clusterparts.Event[*Policies]{}, err)
				return
			}

			if now != nil && now != last {
				ev := clusterparts.Event[*Policies]{Op: clusterparts.Put, Key: WatchKey, Value: now, Revision: now.rev}
				if last != nil && last.sameSnapshot(now) {
					ev = clusterparts.Event[*Policies]{Op: clusterparts.Progress, Revision: now.rev}
				}
				if !yield(ev, nil) || last == nil &&
					!yield(clusterparts.Event[*Policies]{Op: clusterparts.Synced, Revision: now.rev}, nil) {
					return
				}

				last = now
				continue
			}

			select {
			case <-changed:
			case <-ctx.Done():
			}
		}
	}
}

// sameSnapshot reports whether p and q differ at most in their revision.
func (p *Policies) sameSnapshot(q *Policies) bool { return *snapshotOf(p) == *snapshotOf(q) }

// Stats returns the current counts.
func (t *Tracker) Stats() TrackerStats {
	t.mu.Lock()
	defer t.mu.Unlock()
	c := snapshotOf(t.withoutDeferredPods()).countObjects()
	if d := t.deferred; d != nil { // without policies all addresses are alike
		c.Pods, c.Identities = c.Pods+d.count, max(c.Identities, min(d.addressed, 1))
	}

	for namespace := range t.namespacesInUse() {
		c.WithoutNamespace += t.countPodsIfUnset(namespace)
	}

	c.Refused, c.Unread = t.rejections.Total(), t.unread.Len()
	return c
}

func (t *Tracker) invalidatePolicies() {
	t.cached = nil
	if t.changed != nil {
		close(t.changed)
		t.changed = nil
	}
}

func (t *Tracker) deleteObject(object string, del func() (there bool)) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.rejections.Forget(object)
	t.unread.Forget(object)
	if del() {
		t.invalidatePolicies()
	}
	return nil
}
