package loop

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/scheduler"
)

func (l *loop) watchedInputs() []clusterparts.Input {
	all := []clusterparts.Input{
		clusterparts.In(l.cfg.Nodes, l.onNodeSet, l.onNodeDeleted),
		clusterparts.In(l.cfg.Pods, l.onPodSet, l.onPodDeleted),
	}
	all = appendOptionalInput(l, all, "namespace", l.cfg.Namespaces, l.state.SetNamespace, l.state.DeleteNamespace)
	all = appendOptionalInput(l, all, "budget", l.cfg.Budgets, l.onBudgetSet, l.onBudgetDeleted)
	all = appendOptionalInput(l, all, "quota", l.cfg.Quotas, l.state.SetQuota, l.state.DeleteQuota)
	all = appendOptionalInput(l, all, "volume", l.cfg.Volumes, l.onVolumeSet, l.onVolumeDeleted)
	all = appendOptionalInput(l, all, "claim", l.cfg.Claims, l.onClaimSet, l.onClaimDeleted)
	all = appendOptionalInput(l, all, "storage class",
		l.cfg.StorageClasses, l.state.SetStorageClass, l.state.DeleteStorageClass)
	return appendOptionalInput(l, all, "gang", l.cfg.Gangs, l.onGangSet, l.onGangDeleted)
}

// appendOptionalInput appends an input for w, unless w is nil.
func appendOptionalInput[T clusterparts.Keyed](
	l *loop, all []clusterparts.Input, kind string, w clusterparts.Watch[T], set func(T) error, del func(string) error,
) []clusterparts.Input {
	if w == nil {
		return all
	}
	return append(all, clusterparts.In(w,
		func(v T) error {
			err := l.disturb(func() error { return set(v) })
			return l.requeueAfterChange(l.rejections.Record(kind+" "+v.Key(), err))
		},
		func(key string) error {
			l.rejections.Forget(kind + " " + key)
			return l.requeueAfterChange(l.disturb(func() error { return del(key) }))
		}))
}

// disturb makes a change to the State after which the decisions under way must be checked again.
func (l *loop) disturb(change func() error) error {
	err := change()

	l.mu.Lock()
	defer l.mu.Unlock()
	l.disturbances++
	return err
}

func (l *loop) onClaimSet(c scheduler.Claim) error {
	if c.Volume != "" {
		defer l.settleStorage(storageKey{claim: c.Key()})
	}
	return l.state.SetClaim(c)
}

func (l *loop) onClaimDeleted(key string) error {
	defer l.settleStorage(storageKey{claim: key})
	return l.state.DeleteClaim(key)
}

func (l *loop) onVolumeSet(v scheduler.Volume) error {
	if v.Claim != "" {
		defer l.settleStorage(storageKey{volume: v.Name})
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.storeVolume(v); err != nil {
		return err
	}
	l.volumes[v.Name] = v
	return nil
}

func (l *loop) onVolumeDeleted(name string) error {
	defer l.settleStorage(storageKey{volume: name})

	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.volumes, name)
	return l.state.DeleteVolume(name)
}

// settleStorage records that the watch has shown a claim or a volume bound or deleted.
func (l *loop) settleStorage(key storageKey) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.unprovided, key.claim)
	delete(l.unseenStorage, key)
}

func (l *loop) onGangSet(g scheduler.Gang) error {
	l.mu.Lock()
	defer l.mu.Unlock()

	if err := l.state.SetGang(g); err != nil {
		return err
	}
	l.gangMins[g.Key()] = g.Min
	return nil
}

func (l *loop) onGangDeleted(key string) error {
	l.mu.Lock()
	defer l.mu.Unlock()

	delete(l.gangMins, key)
	return l.state.DeleteGang(key)
}

func (l *loop) markInputsSynced(uint64) error {
	l.mu.Lock()
	l.synced = true
	l.mu.Unlock()
	l.wakeScheduler()
	return nil
}

func (l *loop) onNodeSet(n scheduler.Node) error {
	l.mu.Lock()
	l.presentNodes[n.Name] = true
	delete(l.missingSince, n.Name)
	l.mu.Unlock()

	n.Taints = slices.Clone(n.Taints)
	for i := range n.Taints {
		if t := &n.Taints[i]; t.Effect == scheduler.NoExecute && t.Added.IsZero() {
			// Count from when the taint was first seen.
			t.Added = time.Now()
			old := slices.IndexFunc(l.taints[n.Name], func(o scheduler.Taint) bool { return o.String() == t.String() })
			if old >= 0 {
				t.Added = l.taints[n.Name][old].Added
			}
		}
	}

	l.taints[n.Name] = n.Taints
	if len(n.Taints) == 0 {
		delete(l.taints, n.Name)
	}

	err := l.disturb(func() error { return l.state.SetNode(n) })
	l.reviewChangedNode(n.Name)
	stored, _ := l.state.Node(n.Name)
	return l.requeueAfterChange(l.recordOutcome("node "+n.Key(), stored.Unread, err))
}

// recordOutcome logs an object's rejection and its unread fields, each once until they change, and returns err.
func (l *loop) recordOutcome(object string, unread []string, err error) error {
	if len(unread) == 0 {
		l.unread.Forget(object)
	} else {
		_ = l.unread.Record(object, fmt.Errorf("unread: %s", strings.Join(unread, ", ")))
	}
	return l.rejections.Record(object, err)
}

func (l *loop) onNodeDeleted(key string) error {
	l.rejections.Forget("node " + key)
	l.unread.Forget("node " + key)
	l.mu.Lock()
	delete(l.presentNodes, key)
	l.mu.Unlock()
	delete(l.taints, key)

	err := l.disturb(func() error { return l.state.DeleteNode(key) })
	l.reviewChangedNode(key)
	return l.requeueAfterChange(err)
}

func (l *loop) reviewChangedNode(name string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.reviewNode(name)
}

// requeueAfterChange passes the State's changes to the queue, wakes the scheduler, and returns err.
func (l *loop) requeueAfterChange(err error) error {
	l.mu.Lock()
	l.queue.Event(l.state.Changed())
	l.mu.Unlock()
	l.wakeScheduler()
	return err
}

func (l *loop) onPodSet(p scheduler.Pod) error {
	if p.Node == "" && !l.names.isResponsibleFor(&p) {
		return l.onPodDeleted(p.Key()) // in the State, it would be placed with its gang
	}

	l.mu.Lock()
	err := l.setPodLocked(p)
	if _, wasUnbound := l.seen[p.Ref()]; err != nil && p.Node == "" && !wasUnbound {
		l.forgetPod(p.Ref()) // its last valid value would hold a node that it has left, and be evicted again and again
	}

	stored, _ := l.state.Pod(p.Ref())
	l.reviewNode(stored.Node)
	l.mu.Unlock()
	return l.requeueAfterChange(l.recordOutcome("pod "+p.Key(), stored.Unread, err))
}

// setPodLocked reconciles an observed pod with the decisions about it. The caller holds mu.
func (l *loop) setPodLocked(p scheduler.Pod) error {
	ref := p.Ref()
	old, had := l.seen[ref]
	if !had && (p.Node == "" || len(l.victims)+len(l.evicting) > 0) { // otherwise it is not needed
		old, had = l.state.Pod(ref)
	}

	a := l.assumed[ref]
	if isConfirmation := a != nil && p.Node == a.node && samePremises(&p, &a.planned); !isConfirmation {
		l.noteDisturbance(&p, a)
	}

	_, isVictim := l.victims[ref]
	if a != nil && p.Node == "" && p.Validate() == nil { // a stale value, or a change that Bind may yet overtake
		now := p
		now.Node = a.node
		now.Terminating = p.Terminating || isVictim
		if err := l.state.SetPod(now); err != nil {
			return err
		}
		l.rememberUnbound(&p)
		return nil
	}

	if a != nil { // the confirmation is no move, so a victim stays one
		old.Node = a.node
	}

	stored := p
	staysBound := p.Node != "" && p.Node == old.Node
	if isVictim && staysBound {
		stored.Terminating = true // as Commit has left it; Evict may tell victims by that
	}

	retry := had && p.Node == "" && (!p.SameDemand(&old) || p.Gang != old.Gang)
	if err := l.storeObservedPod(stored, retry, a != nil && p.Node == a.node); err != nil {
		return err
	}

	delete(l.seen, ref)
	if p.Node == "" {
		l.rememberUnbound(&p)
	}

	delete(l.assumed, ref)
	if p.Node != old.Node || p.Terminating {
		l.noteDeparture(ref)
	}
	if p.Node != old.Node || p.Terminating || p.Finished {
		l.confirmDisruption(ref)
		delete(l.victims, ref)
	}
	if p.Node != old.Node {
		delete(l.evicting, ref)
	}
	if staysBound {
		l.reviseEviction(&old)
	}

	return nil
}

// noteDisturbance records a value that the loop has not planned. a is the pod's assumption, or nil. The caller holds
// mu.
func (l *loop) noteDisturbance(p *scheduler.Pod, a *assumption) {
	if a != nil && (!p.Pending() || !samePremises(p, &a.planned)) {
		a.hasChanged = true
	}
	if a != nil || p.Node != "" || p.Gang != "" { // a member may have left its node
		l.disturbances++
	}
}

// rememberUnbound takes the State's copy of a pod that was just set, which shares no map or slice with the watch. The
// caller holds mu.
func (l *loop) rememberUnbound(p *scheduler.Pod) {
	own, _ := l.state.Pod(p.Ref())
	own.Node, own.Share.Device, own.Nominated, own.Terminating = "", 0, p.Nominated, p.Terminating
	l.seen[p.Ref()] = own
}

// reviseEviction has the eviction of a pod decided again if the pod is no longer as it was. The caller holds mu.
func (l *loop) reviseEviction(old *scheduler.Pod) {
	ref := old.Ref()
	attempt := l.evicting[ref]
	_, isVictim := l.victims[ref]
	if attempt == nil && !isVictim {
		return
	}

	now, _ := l.state.Pod(ref)
	if samePremises(&now, old) {
		return
	}

	if attempt != nil {
		attempt.hasChanged = true
	}
	if isVictim {
		l.spareVictim(ref)
	}
}

// storeObservedPod updates the State and the Queue. ours means that the pod is bound where this loop placed it. The
// caller holds mu.
func (l *loop) storeObservedPod(p scheduler.Pod, retry, ours bool) error {
	if err := l.state.SetPod(p); err != nil {
		return err
	}

	switch {
	case waitsForNode(&p):
		l.queue.Add(p.Ref(), p.Priority, retry)
	case ours:
		l.queue.Done(p.Ref())
	default:
		l.queue.Delete(p.Ref()) // not placed by this loop, so its wakeup passes to another pod
	}

	if !waitsForNode(&p) {
		delete(l.unreported, p.Ref())
	}

	return nil
}

func (l *loop) onPodDeleted(key string) error {
	l.rejections.Forget("pod " + key)
	l.unread.Forget("pod " + key)
	l.mu.Lock()
	l.forgetPod(scheduler.ParseRef(key))
	l.mu.Unlock()
	return l.requeueAfterChange(nil)
}

// forgetPod removes a pod from the loop, the Queue and the State. The caller holds mu.
func (l *loop) forgetPod(ref scheduler.PodRef) {
	l.noteDeparture(ref)
	delete(l.seen, ref)
	delete(l.assumed, ref)
	delete(l.evicting, ref)
	delete(l.victims, ref)
	delete(l.unreported, ref)
	l.disturbances++ // a gang may have counted on it
	l.queue.Delete(ref)
	_ = l.state.DeletePod(ref.String()) // never fails
}
