package workload

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// SetExpiry moves a pod's Expires, to an earlier or a later time. The zero time means never. Once SetExpiry has
// succeeded, the previous expiry has no effect. An expired pod has only Config.ExpiryGrace to stop. The only option
// that is allowed is raftstore.If.
//
// Errors: raftstore.ErrNotFound; raftstore.ErrConflict if the pod is being deleted or saved, as after its expiry; a
// *clusterparts.FieldError for a pod of a set, and for a year beyond 9999; the errors of the store.
func (t *Pods) SetExpiry(
	ctx context.Context, key string, expires time.Time, opts ...raftstore.WriteOption,
) (raftstore.Revision, error) {
	return t.store.Update(ctx, func(tx *raftstore.Tx) error {
		return t.raw.UpdateTx(tx, key, func(p *Pod) error {
			if p.Status.Stop == Delete {
				return fmt.Errorf("workload: pod %s is being deleted: %w", key, raftstore.ErrConflict)
			}
			if p.Status.Stop == Save || p.Saved() {
				return fmt.Errorf("workload: pod %s is saved, or about to be: %w", key, raftstore.ErrConflict)
			}

			return p.setExpires(expires)
		})
	}, opts...)
}

func (p *Pod) setExpires(expires time.Time) error {
	p.Expires = expires.UTC()

	v := newValidator("Pod", p.Key())
	v.checkLifetime("", p, p.Origin.Kind != "")
	return v.Err()
}

// checkLifetime checks Expires, Protected and SaveAtExpiry.
func (v *validator) checkLifetime(prefix string, p *Pod, isOfSet bool) {
	const onlySingle = "applies only to a pod without a set; see TakeOptions"
	if isOfSet && p.Protected {
		v.Add(prefix+"protected", onlySingle)
	}
	if isOfSet && !p.Expires.IsZero() {
		v.Add(prefix+"expires", onlySingle)
	}
	if isOfSet && p.SaveAtExpiry {
		v.Add(prefix+"saveAtExpiry", onlySingle)
	}

	if p.SaveAtExpiry {
		v.checkSavable(prefix, p)
	}
	if year := p.Expires.Year(); year < 0 || year > 9999 {
		v.Addf(prefix+"expires", "is in the year %d; must be in 0 to 9999", year)
	}
}

const (
	// finishedRetention is how long the row of a taken pod stays after the pod has finished, for its exit and its log.
	finishedRetention = time.Minute
	// clockCheck bounds a wait for a time, since a timer does not notice that the clock is set forward.
	clockCheck = time.Minute
)

// expiryController deletes the pods that have expired, the taken pods that have finished, and the demands of callers
// that have died. Its queue has the names of demands, and the store keys of pods.
type expiryController struct {
	*Env
	sightings sync.Map // by the queue's key
}

// sighting says since when this leader has known a version of a row. Other machines' clocks play no part in it.
type sighting struct {
	version raftstore.Revision
	since   time.Time
}

func enforceExpiries(ctx context.Context, env *Env) error {
	c := &expiryController{Env: env}
	if err := sweepTakeRecords(ctx, env); err != nil {
		return err
	}

	return table.Reconcile(ctx, cachesOf(env).demands, c.expireRow, table.ReconcileConfig{
		Held: env.Held, Workers: 64, MaxBackoff: 500 * time.Millisecond, Logger: env.Logger,
		Also: []func(context.Context, func(string)) error{c.watchExpiringPods},
	})
}

func (p *Pod) isSpent() bool { return p.Status.Taken != nil && p.Finished() && !p.KeepFiles }

func (c *expiryController) watchExpiringPods(ctx context.Context, due func(string)) error {
	expiring := map[string]bool{}
	for ev, err := range table.WatchBorrowed(c.PodCache)(ctx) {
		switch {
		case err != nil:
			return err
		case ev.Op == clusterparts.Put && (!ev.Value.Expires.IsZero() || ev.Value.isSpent()):
			expiring[ev.Key] = true
			due(podPrefix + ev.Key)
		case expiring[ev.Key]:
			delete(expiring, ev.Key)
			due(podPrefix + ev.Key)
		}
	}

	return clusterparts.ErrWatchEnded
}

func (c *expiryController) expireRow(ctx context.Context, key string) (time.Duration, error) {
	if pod, isPod := strings.CutPrefix(key, podPrefix); isPod {
		return c.expirePod(ctx, pod)
	}
	return c.expireDemand(ctx, key)
}

// ageOf returns for how long this leader has known a version of a row.
func (c *expiryController) ageOf(key string, version raftstore.Revision) time.Duration {
	if seen, ok := c.sightings.Load(key); ok && seen.(sighting).version == version {
		return time.Since(seen.(sighting).since)
	}

	c.sightings.Store(key, sighting{version, time.Now()})
	return 0
}

func (c *expiryController) expireDemand(ctx context.Context, name string) (time.Duration, error) {
	row, exists := cachesOf(c.Env).demands.Get(name)
	if !exists {
		c.sightings.Delete(name)
		return 0, nil
	}
	if left := demandLifetime - c.ageOf(name, row.Revision); left > 0 {
		return left, nil
	}

	_, err := c.Store.Delete(ctx, demandPrefix+name, c.Fenced(), raftstore.IfRevision(row.Revision))
	if errors.Is(err, raftstore.ErrConflict) { // it was renewed, and is queued again
		return 0, nil
	}
	return 0, err
}

func (c *expiryController) expirePod(ctx context.Context, key string) (time.Duration, error) {
	row, exists := c.PodCache.Get(key)
	if !exists || row.Value.Expires.IsZero() && !row.Value.isSpent() {
		c.sightings.Delete(podPrefix + key)
		return 0, nil
	}

	if left := c.timeLeftOf(row.Value); left > 0 {
		return left, nil
	}

	var left time.Duration
	_, err := c.Store.Update(ctx, func(tx *raftstore.Tx) error {
		stored, err := c.Pods.raw.GetTx(tx, key)
		if err != nil {
			return ignoreNotFound(err)
		}

		left = c.timeLeftOf(&stored.Value) // the expiry may just have been moved
		if left > 0 {
			return nil
		}

		grace := cmp.Or(c.ExpiryGrace, time.Second)
		if stored.Value.outlivesExpiry() {
			return c.Pods.saveExpiredTx(tx, key, grace)
		}
		return c.Pods.expireTx(tx, key, grace)
	}, c.Fenced())

	return max(left, 0), err
}

// timeLeftOf returns when to look at a pod again, or no positive duration for a pod that is to go.
func (c *expiryController) timeLeftOf(p *Pod) time.Duration {
	left := clockCheck
	if !p.Expires.IsZero() {
		left = min(left, time.Until(p.Expires))
	}
	if p.isSpent() {
		left = min(left, finishedRetention-c.ageOf(podPrefix+p.Key(), p.Status.Serial))
	}
	return left
}

// outlivesExpiry also holds for a saved pod to which an Update has given an expiry.
func (p *Pod) outlivesExpiry() bool {
	return p.isKept() && (p.SaveAtExpiry || p.Status.Stop == Save || p.Saved())
}

func (t *Pods) saveExpiredTx(tx *raftstore.Tx, key string, grace time.Duration) error {
	return t.raw.UpdateTx(tx, key, func(p *Pod) error {
		p.Status.Grace = min(grace, p.GracePeriod())
		p.askToSave("it has expired, and is being saved")
		return nil
	})
}

// expireTx deletes a pod within at most the given grace period, also if the pod is already stopping.
func (t *Pods) expireTx(tx *raftstore.Tx, key string, grace time.Duration) error {
	return t.deletePodTx(tx, key, func(p *Pod) bool {
		s := &p.Status
		s.Grace = min(grace, cmp.Or(s.Grace, p.GracePeriod()))
		if s.Stop != Delete && !p.Finished() {
			s.Cause, s.Message = cause.Expired, "it has expired"
		}
		return p.Finished()
	})
}
