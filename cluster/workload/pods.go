package workload

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
)

// ErrMoved means that a placement has ended: the pod is gone, waits for a node, or has been rescheduled.
var ErrMoved = errors.New("workload: the pod is no longer placed there")

// Pods is the table of pods, by namespace/name.
//
// Put and Update change the labels, annotations, owner, expiry and protection of a pod in place, and also the gates of
// a pod that has no node. Any other change stops and reschedules the pod, or runs a finished pod again. For a pod of a
// set, a taken pod and one with KeepFiles, any other change is refused. For a pod that is being deleted, Put and Update
// fail with raftstore.ErrConflict. [Pods.Resize] changes the requests and limits of any pod in place.
//
// Bind and Evict are for schedulers. Report and Release are for programs that run pods. These four methods and Delete
// allow only the option raftstore.If.
type Pods struct {
	*table.Table[Pod]
	store  table.Store
	raw    *table.Table[Pod] // without Admit
	claims *Claims
	decode *func(row []byte) (*Pod, error) // a pointer, so that Pods stays comparable
}

func newPods(store table.Store, claims *Claims, log *slog.Logger) *Pods {
	t := &Pods{
		Table:  schema.Unchecked[Pod](store, podPrefix),
		store:  store,
		raw:    schema.Unchecked[Pod](store, podPrefix),
		claims: claims,
		decode: new(NewPodDecoder()),
	}
	t.Admit, t.Logger = admitPod, log
	return t
}

func admitPod(tx *raftstore.Tx, key string, old, p *Pod) error {
	if p == nil {
		deleteTakeRecordTx(tx, key)
		tx.Delete(placementPrefix + key)
		return nil
	}

	p.keepIdentity(old)
	if old != nil && old.Status.Resize != nil {
		return admitResizedPod(tx, key, old, p)
	}

	if err := validation.NameFromKey("Pod", key, &p.Namespace, &p.Name); err != nil {
		return err
	}

	p.Origin = Origin{}
	p.Status = PodStatus{Created: time.Now().UTC(), Serial: tx.Revision()}
	if old != nil {
		p.Origin, p.Status = old.Origin, old.Status
	}

	if err := errors.Join(p.Validate(), checkPodUnits(old, p)); err != nil {
		return err
	}

	written := keepWrittenPod(old, p)
	p.listEphemeralClaims(old)
	if err := p.checkEphemeralClaims(); err != nil {
		return err
	}

	if old != nil {
		if err := admitPodChange(tx, key, old, p); err != nil {
			return err
		}
	}

	if written != "" {
		p.Status.Written = makeStamp(written, p.contentHash())
	}

	return nil
}

// admitPodChange refuses a change of a stored pod, or gives the pod the status that follows from the change.
func admitPodChange(tx *raftstore.Tx, key string, old, p *Pod) error {
	before := *old
	if old.Status.Node == "" {
		before.Gates = p.Gates
	}

	changed := !bytes.Equal(encodeImmutablePart(before), encodeImmutablePart(*p))
	if changed && bytes.Equal(encodeImmutablePart(before), encodeImmutablePart(withoutStdinOnce(*p))) {
		changed = false
		*p = withoutStdinOnce(*p)
	}

	before.Container = p.Container
	if changed && old.Container == "" && bytes.Equal(encodeImmutablePart(before), encodeImmutablePart(*p)) {
		changed, p.Container = false, "" // earlier releases did not read that name from a manifest
	}

	switch {
	case old.Status.Stop == Delete:
		return fmt.Errorf("workload: pod %s is being deleted: %w", key, raftstore.ErrConflict)
	case old.Origin.Kind != "" && (changed || p.Owner != old.Owner):
		owner := schema.DescribeRow(old.Owner)
		return fieldError("Pod", key, "", "belongs to "+owner+"; only its labels and annotations can change")
	case changed && old.Status.Taken != nil:
		return fieldError("Pod", key, "",
			"is taken; only its labels, annotations, owner, expiry and protection can change")
	case changed && (old.KeepFiles || p.KeepFiles):
		return fieldError("Pod", key, "keepFiles",
			"cannot change, and lets only the pod's labels, annotations, owner, expiry and protection change")
	case changed && p.Finished():
		tx.Delete(placementPrefix + key)
		p.Status = PodStatus{Created: p.Status.Created, Serial: tx.Revision(), Held: p.Status.Held}
	case changed && p.Status.Node != "":
		p.Status.askToStop(Move)
		p.Status.Cause, p.Status.Message = cause.Changed, "it was changed"
	case changed:
		p.Status.Nomination = Nomination{}
	}

	return nil
}

func encodeImmutablePart(p Pod) []byte {
	p.Labels = nil
	p.Annotations = nil
	p.Owner = ""
	p.Adoptable, p.SurvivesSet = false, false
	p.Expires, p.Protected, p.SaveAtExpiry = time.Time{}, false, false
	data, _ := json.Marshal(p) // it was decoded or validated
	return data
}

// Delete stops a pod gracefully. The pod's row is removed when the pod has stopped. A set replaces its deleted pods.
// Deleting a missing pod is not an error.
func (t *Pods) Delete(ctx context.Context, key string, opts ...raftstore.WriteOption) (raftstore.Revision, error) {
	return t.store.Update(ctx, func(tx *raftstore.Tx) error { return t.DeleteTx(tx, key) }, opts...)
}

// DeleteTx is Delete in a transaction.
func (t *Pods) DeleteTx(tx *raftstore.Tx, key string) error {
	return t.deletePodTx(tx, key, func(p *Pod) bool {
		p.Status.Held = false
		return p.Finished() && p.Origin.Kind != Job
	})
}

// discardTx is DeleteTx for a caller that has counted the pod, or for a pod whose Job is gone.
func (t *Pods) discardTx(tx *raftstore.Tx, key string) error {
	return t.deletePodTx(tx, key, func(p *Pod) bool {
		p.Status.Aborted = p.Status.Aborted && p.Status.Stop == Delete // only by an earlier deletion
		p.Status.Counted = p.Status.Aborted
		return p.Finished()
	})
}

// deletePodTx removes the row of a pod that has no node or that isDone accepts, and tells any other pod to stop. A
// Job's finished or aborted pod stays until its controller has counted it. isDone may change the status.
func (t *Pods) deletePodTx(tx *raftstore.Tx, key string, isDone func(*Pod) bool) error {
	errRemove := errors.New("remove the row")
	err := t.raw.UpdateTx(tx, key, func(p *Pod) error {
		p.markAbortedTx(tx)
		if done := isDone(p) || p.Status.Node == ""; done && (p.Status.Held || p.awaitsCount()) {
			p.endHeldTx(tx)
		} else if done {
			if p.Origin.Kind == "" {
				tx.Delete(schema.ObjectKey(podPrefix + key))
			}
			return errRemove
		}

		p.Status.askToStop(Delete)
		return nil
	})

	if _, undecodable := errors.AsType[*table.DecodeError](err); undecodable || errors.Is(err, errRemove) {
		return t.removeRowTx(tx, key)
	}

	return ignoreNotFound(err)
}

// failTx tells a pod that has a node to stop and stay as Failed.
func (t *Pods) failTx(tx *raftstore.Tx, key, why string) error {
	return t.raw.UpdateTx(tx, key, func(p *Pod) error {
		p.Status.Stop = Fail
		p.Status.Cause, p.Status.Message = cause.JobEnded, why
		return nil
	})
}

func (t *Pods) removeRowTx(tx *raftstore.Tx, key string) error {
	deleteTakeRecordTx(tx, key)
	tx.Delete(placementPrefix + key)
	return t.raw.DeleteTx(tx, key)
}

// Bind places a pending pod on a node, and ties the pod's claims to that node. Bind does nothing if the pod is gone or
// already has a node. If an external provisioner has to make a volume for the node first, the pod gets a [Nomination].
func (t *Pods) Bind(
	ctx context.Context, to scheduler.Placement, opts ...raftstore.WriteOption,
) (raftstore.Revision, error) {
	return t.store.Update(ctx, func(tx *raftstore.Tx) error { return t.BindTx(tx, to) }, opts...)
}

// BindTx is Bind in a transaction.
func (t *Pods) BindTx(tx *raftstore.Tx, to scheduler.Placement) error {
	if to.Node == "" {
		return missingFieldError("Placement", to.Pod.String(), "Node")
	}

	var claims []string
	var placement uint64
	key := to.Pod.String()
	err := t.updateStatusTx(tx, key, func(s *PodStatus, itsClaims []string) error {
		if s.Node != "" || s.Stop != "" || s.Phase == Succeeded || s.Phase == Failed {
			return nil
		}
		if err := t.nominateTx(tx, to, s, itsClaims); err != nil {
			return err
		}

		if s.Nomination.Node == "" {
			s.Waited = max(time.Since(s.Created), 0).Truncate(time.Second)
			s.Node = to.Node
			s.Device = to.Device
			s.Placement = tx.Revision()
			s.Cause, s.Message = "", ""
			claims, placement = itsClaims, s.Placement
		}
		return nil
	})

	if err != nil || placement == 0 {
		return ignoreNotFound(err)
	}

	if len(claims) > 0 {
		if err := t.checkOwnsClaimsTx(tx, key); err != nil {
			return err
		}
	}

	for _, name := range claims {
		if err := t.claims.BindTx(tx, to.Pod.Namespace+"/"+name, to.Node); err != nil {
			return err
		}
	}

	fence := placementFence(key, placement)
	tx.Put(fence.Key, fence.Bytes)
	return nil
}

// Evict stops a pod gracefully. The pod is then rescheduled, unless it has DeleteOnEviction or KeepFiles. The argument
// why becomes the pod's message. Evict ignores disruption budgets and Pod.Protected; [Env.Evict] respects them. Evict
// does nothing if the pod is not running or is already stopping.
func (t *Pods) Evict(ctx context.Context, key, why string, opts ...raftstore.WriteOption) (raftstore.Revision, error) {
	return t.store.Update(ctx, func(tx *raftstore.Tx) error {
		return ignoreNotFound(t.raw.UpdateTx(tx, key, func(p *Pod) error {
			if p.Status.Node != "" && p.Status.Stop == "" && !p.Finished() {
				p.markEvictedTx(tx, cause.Evicted, why)
			}
			return nil
		}))
	}, opts...)
}

// Report changes the status of a pod, provided that the pod still has the placement of p, or still has no placement.
// The function change may run several times, and must not modify Node, Placement and Stop. For change, Ready is
// [PodStatus.ContainersReady]: Report applies the pod's readiness gates afterwards. Errors: ErrMoved, and the errors of
// the store.
func (t *Pods) Report(
	ctx context.Context, p *Pod, change func(*PodStatus), opts ...raftstore.WriteOption,
) (raftstore.Revision, error) {
	rev, err := t.store.Update(ctx, func(tx *raftstore.Tx) error {
		if mayHaveReadinessGates(tx, p.Key()) {
			return t.reportBehindGatesTx(tx, p, change)
		}

		return t.updateStatusTx(tx, p.Key(), func(s *PodStatus, _ []string) error {
			if s.Placement != p.Status.Placement {
				return ErrMoved
			}
			before := *s
			change(s)
			s.Cause = cause.UnlessLone(s.Cause, s.Message)
			s.noteEndOfReadiness(before)
			return nil
		})
	}, opts...)

	if errors.Is(err, raftstore.ErrNotFound) {
		err = ErrMoved
	}

	return rev, err
}

// noteEndOfReadiness brings ReadyFor up to date after a change.
func (s *PodStatus) noteEndOfReadiness(before PodStatus) {
	if !before.Ready || s.Ready && s.ReadySince.Equal(before.ReadySince) {
		return
	}
	end := time.Now()
	if s.Exit != nil && s.Exit.Time.After(before.ReadySince) { // the report may be late
		end = s.Exit.Time
	}
	s.ReadyFor = max(before.ReadyFor, end.Sub(before.ReadySince), 1) // 0 would mean that it is not known
}

// Release ends the placement of p, whose pod is no longer running. A pod that is being deleted is removed, and a
// finished pod stays. Any other pod is rescheduled, with why as its message, unless the pod already has a message about
// its move. If the placement has already ended, Release does nothing. A pod that [Pod.HoldsFiles] stays, and fails.
func (t *Pods) Release(
	ctx context.Context, p *Pod, why string, opts ...raftstore.WriteOption,
) (raftstore.Revision, error) {
	return t.store.Update(ctx, func(tx *raftstore.Tx) error {
		kv, _ := tx.Get(podPrefix + p.Key()) // the next call meets the same error
		mayHaveDebug := mayHaveMember(kv.Value, "debug")

		errUnusual := errors.New("it takes the whole pod")
		err := t.updateStatusTx(tx, p.Key(), func(s *PodStatus, _ []string) error {
			isPlaced := s.Node != "" && s.Placement == p.Status.Placement
			isEnding := s.Stop != "" && s.Stop != Move || s.Phase == Succeeded || s.Phase == Failed
			staysPut := p.DeleteOnEviction || p.KeepFiles || s.Taken != nil // p may be from before the take
			if staysPut || !isPlaced || isEnding || mayHaveDebug {
				return errUnusual
			}
			s.endPlacementTx(tx, p.Key(), why)
			return nil
		})

		if !errors.Is(err, errUnusual) {
			return ignoreNotFound(err)
		}

		row, err := t.raw.GetTx(tx, p.Key())
		s := row.Value.Status
		if err != nil || s.Node == "" || s.Placement != p.Status.Placement {
			return ignoreNotFound(err)
		}
		if row.Value.isKept() {
			return t.raw.UpdateTx(tx, p.Key(), func(stored *Pod) error {
				stored.endInPlace(why)
				return nil
			})
		}

		if s.Stop == Delete || (s.Stop == Fail || s.Stop == "" && row.Value.DeleteOnEviction) && !row.Value.Finished() {
			return t.deletePodTx(tx, p.Key(), func(p *Pod) bool {
				if p.Status.Stop == "" { // its node is lost, or has shut down
					p.markEvictedTx(tx, cause.Evicted, why)
				}
				return !p.Finished() || p.Origin.Kind != Job
			})
		}

		return t.raw.UpdateTx(tx, p.Key(), func(stored *Pod) error {
			// A set's pod has done its work. One without a set moves only if it was evicted or changed, and then runs
			// again.
			if stored.Finished() && (s.Stop == "" || stored.Origin.Kind != "") {
				stored.Status.Stop = ""
				stored.Status.Stopping = time.Time{}
				stored.Status.Evicted = s.Evicted && s.Stop == "" // then its node has failed it
				return nil
			}
			stored.Debug = nil // they would run again
			stored.Status.endPlacementTx(tx, p.Key(), why)
			return nil
		})
	}, opts...)
}

func (s *PodStatus) endPlacementTx(tx *raftstore.Tx, key, why string) {
	before, code := *s, cause.Evicted
	if s.Stop != "" {
		code, why = s.Cause, s.Message
	}

	tx.Delete(placementPrefix + key)
	*s = PodStatus{
		Created:    s.Created,
		ReadySince: s.ReadySince,
		Restarts:   s.Restarts,
		Message:    why,
		Cause:      code,
		Evictions:  s.Evictions,
		Unfit:      s.Unfit,
		ReadyFor:   s.ReadyFor,
		Resize:     s.Resize.afterMove(),
		Written:    s.Written,
	}

	s.Serial, s.Held = tx.Revision(), before.Held
	s.Cause = cause.UnlessLone(s.Cause, s.Message)
	s.noteEndOfReadiness(before)
}

// The indexes of the cache that [Pods.OpenCache] returns.
const (
	ByNode  = "node"  // Status.Node
	ByOwner = "owner" // Owner
)

// OpenCache returns a cache of all pods, as table.OpenCache does. In the cache, the pods of one template share their
// maps and slices. The cache stores only the differences between those pods, so a *Pod that a reader keeps takes about
// ten times the memory of a cached pod. table.WatchBorrowed reuses only the Pod struct: its strings, maps and slices
// may be kept.
func (t *Pods) OpenCache(ctx context.Context) (*table.Cache[*Pod], error) {
	shared := table.NewOn(t.store, podPrefix,
		table.Index[*Pod]{Name: ByNode, Keys: func(p *Pod) []string { return listUnlessEmpty(p.Status.Node) }},
		table.Index[*Pod]{Name: byNomination, Keys: nominationKeysOf},
		table.Index[*Pod]{Name: byAwaitedClaim, Keys: awaitedClaimKeysOf},
		table.Index[*Pod]{Name: byNamedClaim, Keys: claimKeysOf},
		table.Index[*Pod]{Name: byTakenFrom, Keys: takenFromKeysOf},
		table.Index[*Pod]{Name: ByOwner, Keys: func(p *Pod) []string { return listUnlessEmpty(p.Owner) }})
	shared.Logger = t.Logger
	shared.Local = t.Local
	shared.Codec.DecodeBorrowed = newPodDecoder().decodePod
	return table.OpenCache(ctx, shared)
}

func listUnlessEmpty(s string) []string {
	if s == "" {
		return nil
	}
	return []string{s}
}
