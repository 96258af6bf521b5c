package netpolicy

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

// pinnedPod is a pod from Add that the policies do not yet guard at its addresses.
type pinnedPod struct {
	pod  clusterparts.Pod
	seen bool   // the policies have contained it, so its absence means that it was deleted
	seq  uint64 // desiredSeq when it was added; the latest pod wins a contested address

	// Since Add, the policies have had only a finished or host-network pod under its key, which is an earlier pod.
	hasPredecessor bool
}

// Add installs the rules for a pod and returns once they are in force. Bring the pod's link up afterwards, so that its
// first packet is already filtered. The pod stays pinned until policies from Apply or Follow contain it with its
// addresses and on Config.Node, or show that it has ended. Until then the pod owns its addresses, even if the policies
// still assign them to another pod. The connections of an earlier owner of the addresses do not pass to the pod. Pins
// do not outlast the Enforcer.
//
// Add waits for the first policies to be applied. An empty p.Node defaults to Config.Node. Add returns a
// *clusterparts.FieldError for a pod that the Enforcer would not guard, because it is on another node or not among
// Config.Pods. A host-network pod or a finished pod is no error, since no policy applies to it anywhere. After a
// *LinkError the pod is pinned, and its rules are in force.
func (e *Enforcer) Add(ctx context.Context, p clusterparts.Pod) error {
	ctx, end, err := e.owner.BeginCall(ctx)
	if err != nil {
		return err
	}
	defer end()

	f := podFaults(p)
	if len(p.Addrs) == 0 {
		f.addFault("status.podIPs", "an address is required: rules identify a pod by its address")
	}

	p = clonePod(p)
	if p.Node == "" {
		p.Node = e.cfg.Node
	}

	e.checkGuardable(f, &p)
	if err := f.Err(); err != nil {
		return err
	}

	if err := e.owner.Revision.Wait(ctx, 0); err != nil {
		return fmt.Errorf("netpolicy: adding pod %s: waiting for policies: %w", p.Key(), err)
	}

	if err := e.updatePin(ctx, p.Key(), &p); err != nil {
		return err
	}

	return e.linkErrors()
}

// checkGuardable adds a fault if policies can apply to p, and the table would not filter its packets.
func (e *Enforcer) checkGuardable(f *validator, p *clusterparts.Pod) {
	switch {
	case e.isInScope(p), claimsNoAddress(p):
	case len(e.cfg.Pods) > 0:
		f.addFault("metadata.name", "the pod would not be guarded: it is not among Config.Pods")
	default:
		f.addFault("spec.nodeName", "the pod would not be guarded: %q is not Config.Node, %q", p.Node, e.cfg.Node)
	}
}

// isInScope reports whether Config.Node or Config.Pods covers p.
func (e *Enforcer) isInScope(p *clusterparts.Pod) bool {
	scope := rules.Target{Node: e.cfg.Node, Pods: e.cfg.Pods}
	return scope.Guards(p)
}

// claimsNoAddress reports whether policies ignore the addresses of p.
func claimsNoAddress(p *clusterparts.Pod) bool { return p.Finished || p.HostNetwork }

// Forget undoes Add for a pod that will not run after all. An unknown key is not an error.
func (e *Enforcer) Forget(ctx context.Context, key string) error {
	ctx, end, err := e.owner.BeginCall(ctx)
	if err != nil {
		return err
	}
	defer end()
	return e.updatePin(ctx, key, nil)
}

// updatePin pins p under key, or unpins key if p is nil, and commits the change.
func (e *Enforcer) updatePin(ctx context.Context, key string, p *clusterparts.Pod) error {
	e.mu.Lock()
	old, had := e.pins[key]
	if p != nil {
		now := pinnedPod{pod: *p, seq: e.desiredSeq}
		if e.policies != nil {
			have, ok := snapshotOf(e.policies).podByKey(key)
			now.hasPredecessor = ok && claimsNoAddress(&have) && !claimsNoAddress(p)
			now.seen = ok && !now.hasPredecessor
		}
		e.pins[key] = now
	} else {
		delete(e.pins, key)
	}

	e.inputsChanged = true
	e.desiredSeq++
	seq := e.desiredSeq
	e.mu.Unlock()

	err := e.enforceUpTo(ctx, seq)
	if err == nil {
		return nil
	}

	e.mu.Lock()
	defer e.mu.Unlock()

	if had { // roll back; the next commit updates the kernel
		e.pins[key] = old
	} else {
		delete(e.pins, key)
	}

	e.inputsChanged = true
	e.desiredSeq++
	return fmt.Errorf("netpolicy: pod %s: %w", key, err)
}

// releasePins unpins the pods that e.policies guard by themselves, and those that have ended. The caller holds e.mu.
func (e *Enforcer) releasePins() {
	for k, x := range e.pins {
		have, ok := snapshotOf(e.policies).podByKey(k)
		if ok && x.hasPredecessor && claimsNoAddress(&have) {
			continue
		}

		hasEnded := ok && claimsNoAddress(&have) || !ok && x.seen
		isGuarded := ok && e.isInScope(&have) && e.policies.ownsAddresses(k, x.pod.Addrs)
		if hasEnded || isGuarded {
			delete(e.pins, k)
		} else {
			x.seen, x.hasPredecessor = ok, false
			e.pins[k] = x
		}

		if isGuarded {
			e.releaseDisplacedPins(x)
		}
	}
}

// releaseDisplacedPins unpins the pods that have lost an address to heir. They would win it back now that heir is
// unpinned, and heir would run under their policies. The caller holds e.mu.
func (e *Enforcer) releaseDisplacedPins(heir pinnedPod) {
	isOfHeir := func(a netip.Addr) bool {
		return slices.ContainsFunc(heir.pod.Addrs, func(b netip.Addr) bool {
			return canonicalAddr(a) == canonicalAddr(b)
		})
	}

	maps.DeleteFunc(e.pins, func(_ string, x pinnedPod) bool {
		return x.seq < heir.seq && slices.ContainsFunc(x.pod.Addrs, isOfHeir)
	})
}

// pinnedPods returns the pods from Add, oldest first. The caller holds e.mu, and e.policies is set.
func (e *Enforcer) pinnedPods() (pods []clusterparts.Pod) {
	keys := slices.SortedFunc(maps.Keys(e.pins), func(a, b string) int {
		return cmp.Compare(e.pins[a].seq, e.pins[b].seq)
	})

	for _, k := range keys {
		x := e.pins[k]
		pod := x.pod
		have, ok := snapshotOf(e.policies).podByKey(k)
		if ok && !claimsNoAddress(&have) { // its labels and ports may be newer than those from Add
			pod = have
			pod.Addrs, pod.Node = x.pod.Addrs, x.pod.Node
		}
		pods = append(pods, pod)
	}

	return pods
}

// ownsAddresses reports whether all of addrs belong to the pod with this key.
func (p *Policies) ownsAddresses(key string, addrs []netip.Addr) bool {
	return !slices.ContainsFunc(addrs, func(a netip.Addr) bool { return p.podKeyAt(a) != key })
}

// SetPodPrefixes replaces Config.PodPrefixes, for a node that learns its prefixes after Open. SetPodPrefixes returns
// once the prefixes are in force. Before the first policies are applied, the call only records the prefixes. The error
// holds a *clusterparts.FieldError for each invalid prefix, or is as for Apply, but never a *LinkError.
func (e *Enforcer) SetPodPrefixes(ctx context.Context, prefixes []netip.Prefix) error {
	f := newValidator("netpolicy.Config")
	checkPodPrefixes(f, prefixes, e.cfg.Pods)
	if f.Err() != nil {
		return f.Err()
	}

	ctx, end, err := e.owner.BeginCall(ctx)
	if err != nil {
		return err
	}
	defer end()

	if err := e.owner.Lock(ctx); err != nil {
		return err
	}

	e.mu.Lock()
	if !slices.Equal(prefixes, e.target.PodPrefixes) {
		e.target.PodPrefixes, e.elements, e.inputsChanged = slices.Clone(prefixes), nil, true
		e.desiredSeq++
	}

	seq := e.desiredSeq
	e.mu.Unlock()
	e.owner.Unlock()

	return e.enforceUpTo(ctx, seq)
}

func checkPodPrefixes(f *validator, prefixes []netip.Prefix, pods []string) {
	for i, p := range prefixes {
		checkCIDR(f, fmt.Sprintf("PodPrefixes[%d]", i), p)
	}
	if len(pods)*len(prefixes) > 0 {
		f.addFault("PodPrefixes",
			"cannot be combined with Pods: inside a pod, unknown local addresses are always dropped")
	}
}
