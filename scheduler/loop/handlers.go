package loop

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/scheduler"
)

func (l *loop) followInputs() {
	l.mu.Lock()
	defer l.mu.Unlock()

	follow(l, "node", l.cfg.Nodes, l.onNodeSet, l.onNodeDeleted)
	follow(l, "namespace", l.cfg.Namespaces, l.state.SetNamespace, l.state.DeleteNamespace)
	follow(l, "quota", l.cfg.Quotas, l.state.SetQuota, l.state.DeleteQuota)
	follow(l, "claim", l.cfg.Claims, l.onClaimSet, l.onClaimDeleted)
	follow(l, "storage class", l.cfg.StorageClasses, l.state.SetStorageClass, l.state.DeleteStorageClass)
	follow(l, "gang", l.cfg.Gangs, l.onGangSet, l.onGangDeleted)
	if l.cfg.Budgets != nil {
		l.budgetsBarrier = follow(l, "budget", l.watchBudgets, l.onBudgetSet, l.onBudgetDeleted)
	}
	l.volumesBarrier = follow(l, "volume", l.cfg.Volumes, l.onVolumeSet, l.onVolumeDeleted)
	l.podsBarrier = follow(l, "pod", l.cfg.Pods, l.onPodSet, l.onPodDeleted)
	if l.cfg.AwaitPods != nil {
		l.podsBarrier = &barrier{await: l.cfg.AwaitPods}
	}
}

// follow starts a watch and returns its barrier, unless w is nil. The handlers run under mu. The caller holds mu.
func follow[T clusterparts.Keyed](
	l *loop, kind string, w clusterparts.Watch[T], set func(T) error, del func(string) error,
) *barrier {
	if w == nil {
		return nil
	}

	handle := func(key string, change func() error) error {
		l.mu.Lock()
		defer l.endChange()
		if kind != "pod" { // most values of pods disturb no decision
			l.disturbances++
		}
		return l.rejections.Record(kind+" "+key, change())
	}
	b := l.newSnapshotBarrier(kind, clusterparts.In(w,
		func(v T) error { return handle(v.Key(), func() error { return set(v) }) },
		func(key string) error { return handle(key, func() error { return del(key) }) },
	))

	l.unsynced++
	l.afterWatch(b, func() { l.unsynced-- })
	return b
}

func (l *loop) onClaimSet(c scheduler.Claim) error {
	if c.Volume != "" {
		delete(l.choices, c.Key())
	}
	return l.state.SetClaim(c)
}

func (l *loop) onClaimDeleted(key string) error {
	delete(l.choices, key)
	return l.state.DeleteClaim(key)
}

// onVolumeSet gives the State an available volume as reserved for the claim that it is offered to.
func (l *loop) onVolumeSet(v scheduler.Volume) error {
	reserved := v
	reserved.Claim = cmp.Or(v.Claim, l.offers[v.Name].claim)
	if err := l.state.SetVolume(reserved); err != nil {
		return err
	}

	delete(l.available, v.Name)
	if v.Claim == "" {
		l.available[v.Name] = v
	}
	return nil
}

func (l *loop) onVolumeDeleted(name string) error {
	delete(l.available, name)
	return l.state.DeleteVolume(name)
}

func (l *loop) onGangSet(g scheduler.Gang) error {
	if err := l.state.SetGang(g); err != nil {
		return err
	}
	l.gangMins[g.Key()] = g.Min
	return nil
}

func (l *loop) onGangDeleted(key string) error {
	delete(l.gangMins, key)
	return l.state.DeleteGang(key)
}

func (l *loop) onNodeSet(n scheduler.Node) error {
	l.presentNodes[n.Name] = true
	delete(l.missingSince, n.Name)
	l.reviewNode(n.Name)

	n.Taints = slices.Clone(n.Taints)
	for i := range n.Taints {
		if t := &n.Taints[i]; t.Effect == scheduler.NoExecute && t.Added.IsZero() {
			// Count from when the taint was first seen.
			t.Added = time.Now()
			old, _ := l.state.Node(n.Name)
			j := slices.IndexFunc(old.Taints, func(o scheduler.Taint) bool { return o.String() == t.String() })
			if j >= 0 {
				t.Added = old.Taints[j].Added
			}
		}
	}

	err := l.state.SetNode(n)
	stored, _ := l.state.Node(n.Name)
	l.recordUnread("node "+n.Key(), stored.Unread)
	return err
}

// recordUnread logs an object's unread fields, once until they change.
func (l *loop) recordUnread(object string, unread []string) {
	if len(unread) == 0 {
		l.unread.Forget(object)
	} else {
		_ = l.unread.Record(object, fmt.Errorf("unread: %s", strings.Join(unread, ", ")))
	}
}

func (l *loop) onNodeDeleted(key string) error {
	l.unread.Forget("node " + key)
	delete(l.presentNodes, key)
	l.reviewNode(key)
	return l.state.DeleteNode(key)
}

func (l *loop) onPodSet(p scheduler.Pod) error {
	if p.Node == "" && !l.isResponsibleFor(&p) {
		return l.onPodDeleted(p.Key()) // in the State, it would be placed with its gang
	}

	// A pending value ends no assumption. The binding ends one if no other call can have bound the pod again since.
	if a := l.assumed[p.Ref()]; a != nil && (a.withheld != nil || p.Node != "" && (p.Node != a.node || a.calls > 1)) {
		l.withhold(a, func() { _ = l.rejections.Record("pod "+p.Key(), l.applyPod(p)) })
		return nil
	}
	return l.applyPod(p)
}

// applyPod reconciles an observed pod with the decisions about it.
func (l *loop) applyPod(p scheduler.Pod) error {
	ref := p.Ref()
	old, wasUnbound := l.seen[ref]
	if !wasUnbound {
		old, _ = l.state.Pod(ref)
	}

	a := l.assumed[ref]
	isAsPlanned := a != nil && samePremises(&p, &a.planned)
	if a != nil && (!isAsPlanned || !p.Pending()) {
		a.hasChanged = true
	}
	isConfirmation := isAsPlanned && p.Node == a.node
	if !isConfirmation && (a != nil || p.Node != "" || p.Gang != "") {
		l.disturbances++ // a member may have left its node
	}

	isNewOnNode := p.Node != "" && p.Node != old.Node
	stored := p
	if a != nil { // the confirmation is no move, so a victim stays one
		old.Node = a.node
		if p.Node == "" && p.Validate() == nil { // a stale value, or a change that Bind may yet overtake
			stored.Node = a.node
		}
	}

	_, isVictim := l.victims[ref]
	staysBound := stored.Node != "" && stored.Node == old.Node
	if isVictim && staysBound {
		stored.Terminating = true // as Commit has left it; Evict may tell victims by that
	}
	if err := l.state.SetPod(stored); err != nil {
		if p.Node == "" && !wasUnbound {
			l.forgetPod(ref) // its last valid value would hold a node that it has left, and be evicted again and again
		}
		return err
	}

	own, _ := l.state.Pod(ref) // it shares no map or slice with the watch
	l.recordUnread("pod "+p.Key(), own.Unread)
	l.reviewNode(own.Node)
	delete(l.seen, ref)
	if p.Node == "" {
		own.Node, own.Share.Device, own.Nominated, own.Terminating = "", 0, p.Nominated, p.Terminating
		l.seen[ref] = own
	}
	if stored.Node != p.Node { // it is still only assumed
		return nil
	}

	delete(l.assumed, ref)
	l.requeuePod(p, p.Node == "" && (!p.SameDemand(&old) || p.Gang != old.Gang), a != nil && staysBound)
	if p.Node != old.Node || p.Terminating || p.Finished {
		l.noteDeparture(ref, p.Node != old.Node || p.Terminating)
	}
	if !staysBound {
		delete(l.evicting, ref)
	} else if _, isVictim := l.victims[ref]; isVictim && !samePremises(&own, &old) { // a new plan must decide
		l.spareVictim(ref)
	}
	if isNewOnNode {
		l.noteSuccessor(ref)
	}

	return nil
}

// requeuePod updates the Queue. ours means that the pod is bound where this loop placed it. The caller holds mu.
func (l *loop) requeuePod(p scheduler.Pod, retry, ours bool) {
	if p.Pending() {
		l.queue.Add(p.Ref(), p.Priority, retry)
		return
	}

	delete(l.unreported, p.Ref())
	if ours {
		l.queue.Done(p.Ref())
	} else {
		l.queue.Delete(p.Ref()) // not placed by this loop, so its wakeup passes to another pod
	}
}

func (l *loop) onPodDeleted(key string) error {
	ref := scheduler.ParseRef(key)
	if a := l.assumed[ref]; a != nil {
		l.withhold(a, func() { l.forgetPod(ref) })
	} else {
		l.forgetPod(ref)
	}
	return nil
}

// forgetPod removes a pod from the loop, the Queue and the State. The caller holds mu.
func (l *loop) forgetPod(ref scheduler.PodRef) {
	l.noteDeparture(ref, true)
	l.unread.Forget("pod " + ref.String())
	delete(l.seen, ref)
	delete(l.assumed, ref)
	delete(l.evicting, ref)
	delete(l.unreported, ref)
	l.disturbances++ // a gang may have counted on it
	l.queue.Delete(ref)
	_ = l.state.DeletePod(ref.String()) // never fails
}
