package workload

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path"
	"reflect"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/raftstore"
)

// The limits of one transaction stay well within the store's: maxTransactionBytes, and 4,096 conditions and operations.
const (
	maxPodsPerWrite  = 256
	maxBytesPerWrite = 768 << 10
	perPodOverhead   = 2 << 10 // keys, name, status and conditions
)

// countsInterval is how often a status is written if only its numbers or its message have changed. Otherwise each step
// of a pod would cost a second write.
const countsInterval = 500 * time.Millisecond

// errOutdated means that the store has changed since a plan was made.
var errOutdated = errors.New("workload: the plan is outdated")

// commitChanges applies a plan in one transaction, and returns when to plan again.
func (c *ownerController) commitChanges(
	ctx context.Context, m *managedSet, changes Changes, expiredReadings []string,
) (time.Duration, error) {
	c.dropBlockedPods(ctx, m, &changes)
	s := &changes.Status

	s.Created = m.row.Create
	s.Observed = m.row.Mod
	s.Puts = m.row.Version
	if m.invalid != nil {
		s.State, s.Message = Invalid, cause.Describe(m.invalid)
	}
	if s.State != m.status.State {
		s.Changed = time.Now().UTC()
	}

	acts := changes.changesRows() || len(expiredReadings) > 0
	if !acts && sameStatus(withoutCounts(*s), withoutCounts(m.stored)) {
		m.status = *s
		if sameStatus(*s, m.stored) {
			return changes.Again, nil
		}
		if wait := countsInterval - time.Since(m.storedAt); wait > 0 {
			return soonerOf(changes.Again, wait), nil
		}
	}

	rev, err := c.Store.Update(ctx, func(tx *raftstore.Tx) error {
		if kv, err := tx.Get(m.owner); err != nil || kv.Mod != m.row.Mod || missesCancellationTx(tx, m.owner, s) {
			return errOutdated
		}
		if err := changes.disruptions.commitTx(tx, c.Pods); err != nil {
			return err
		}

		if missesDeletionTx(tx, m) {
			return errOutdated
		}

		for _, key := range expiredReadings {
			tx.Delete(key)
		}

		if err := c.writeOwnersTx(tx, m, &changes); err != nil {
			return err
		}
		if err := c.writeReplicaSetsTx(tx, m, &changes); err != nil {
			return err
		}

		return errors.Join(c.writeStatusTx(tx, m, s), c.writePodsTx(tx, &changes), c.writeOtherRowsTx(tx, m, &changes),
			c.writeJobsTx(tx, m, &changes))
	}, c.Fenced())

	if err != nil {
		return 0, err
	}

	m.status = *s
	m.stored = *s
	m.storedAt = time.Now()
	m.inherited = false
	if !acts {
		return changes.Again, nil
	}

	// The next plan must see what this one did, or it would do it again.
	c.mu.Lock()
	for _, pods := range [][]Pod{changes.Create, changes.Delete} {
		for i := range pods {
			m.changedPods[pods[i].Key()] = true
		}
	}
	c.mu.Unlock()

	for i := range changes.Adopt {
		m.noteUnownedClaims(&changes.Adopt[i])
	}

	// A ReplicaSet may have created a pod meanwhile. And a pod that is adopted and removed in one transaction was never
	// the set's pod in the cache, so no change of that pod queues the set.
	if len(changes.replicaSets)+len(changes.Adopt) > 0 {
		changes.Again = time.Millisecond
	}

	return changes.Again, c.PodCache.WaitRevision(ctx, rev)
}

// dropBlockedPods takes the pods out of a plan whose name or claims are still somebody else's, and says so in the
// status.
func (c *ownerController) dropBlockedPods(ctx context.Context, m *managedSet, changes *Changes) {
	predecessor := ""
	if len(changes.Create) > 0 && m.set.Pod.AtMostOne {
		predecessor = c.findPredecessor(m)
	}

	changes.Create = slices.DeleteFunc(changes.Create, func(p Pod) bool {
		reason := ""
		if predecessor != "" {
			reason = "waits for " + predecessor + ", of an earlier set with this name"
		}

		if row, taken := c.PodCache.Get(p.Key()); taken && !m.ownsPod(row.Value) {
			reason = "the name " + p.Key() + " is taken by another pod"
		}

		for _, name := range p.Claims {
			if p.isEphemeralClaim(name) { // the pod itself waits for that name
				continue
			}

			row, err := c.Claims.Get(ctx, p.Namespace+"/"+name, raftstore.Local())
			// That of an earlier row with this key is about to be, and what a pod wrote into it would be lost.
			d := row.Value.asDependent()
			if err == nil && (row.Value.Status.Deleting || d.owner == m.owner && d.isOrphaned(m.row, nil)) {
				reason = "the claim " + row.Key + " is being deleted"
			}
		}

		if reason != "" {
			changes.Status.Message = reason
			changes.Again = soonerOf(changes.Again, blockedRetry)
			changes.CreateClaims = slices.DeleteFunc(changes.CreateClaims, func(c Claim) bool {
				return slices.Contains(p.Claims, c.Name)
			})
		}

		return reason != ""
	})
}

// findPredecessor returns the key of a pod that may still run for an earlier row with the set's key, or "".
func (c *ownerController) findPredecessor(m *managedSet) string {
	if m.alone {
		return ""
	}

	for _, row := range c.PodCache.By(ByOwner, m.owner) {
		if p := row.Value; p.Origin.Kind != "" && !m.ownsPod(p) && !p.Finished() {
			return row.Key
		}
	}

	m.alone = true
	return ""
}

// withoutCounts leaves out what a later plan can do without, and what changes all the time.
func withoutCounts(s Status) Status {
	s.PodCounts = PodCounts{}
	s.Taken = 0
	s.Progressed = time.Time{}
	s.Memory.Evaluated = time.Time{}
	s.Memory.Recommendations = nil
	s.Message = ""
	s.Memory.Peak = [2]int{}
	s.Memory.Current = nil
	s.SucceededIndexes = ""

	s.Templates = slices.Clone(s.Templates)
	s.Memory.Numbered = 0
	for i := range s.Templates {
		t := &s.Templates[i]
		t.Active, t.Ready, t.Available, t.Waiting = 0, 0, 0, 0
	}

	return s
}

func sameStatus(a, b Status) bool {
	return a.State == b.State && a.PodCounts == b.PodCounts && encodeAlike(a, b)
}

func encodeAlike(a, b Status) bool {
	if reflect.DeepEqual(&a, &b) {
		return true
	}
	x, _ := json.Marshal(a) // a status has nothing that cannot be encoded
	y, _ := json.Marshal(b)
	return bytes.Equal(x, y)
}

// writeStatusTx also keeps the stored revisions in step with the status.
func (c *ownerController) writeStatusTx(tx *raftstore.Tx, m *managedSet, s *Status) error {
	for _, old := range m.stored.Templates {
		// The revision of an adopted template has already taken the place of an inherited revision.
		if i := s.indexOfTemplate(old.Hash); i < 0 || m.inherited && s.Templates[i].ReplicaSet.Name == "" {
			tx.Delete(revisionKey(m.owner, old.Hash))
		}
	}

	isPlanned := m.planner != nil && hasNewestTemplate(*s, m.planner.hash)
	if isPlanned && (m.stored.Observed != s.Observed || !hasNewestTemplate(m.stored, m.planner.hash)) {
		if err := putRevisionTx(tx, m.owner, s.Templates[len(s.Templates)-1], &m.set, m.validRow); err != nil {
			return err
		}
	}

	data, err := json.Marshal(s)
	if err == nil {
		tx.Put(statusPrefix+m.owner, data)
	}

	return err
}

// putRevisionTx stores a template, given a set and a row that have it.
func putRevisionTx(tx *raftstore.Tx, owner string, t TemplateStatus, s *Set, row []byte) error {
	data, err := json.Marshal(Revision{
		Number:     t.Number,
		Hash:       t.Hash,
		ReplicaSet: t.ReplicaSet,
		Selector:   s.keepingSelector(),
		Pod:        s.Pod,
		Manifest:   s.Manifest,
		Row:        row,
	})
	if err == nil {
		tx.Put(revisionKey(owner, t.Hash), data)
	}

	return err
}

func (c *ownerController) writePodsTx(tx *raftstore.Tx, changes *Changes) error {
	for i := range changes.Create {
		p := &changes.Create[i]
		if _, err := tx.Get(podPrefix + p.Key()); err == nil {
			return fmt.Errorf("workload: creating pod %s: %w", p.Key(), raftstore.ErrConflict)
		}

		p.Status.Serial = tx.Revision()
		row, err := json.Marshal(p)
		if i == 0 && err == nil { // the others have nothing more that could fail to decode
			err = json.Unmarshal(row, new(Pod))
		}
		if err != nil {
			return fmt.Errorf("workload: creating pod %s: %w", p.Key(), err)
		}

		tx.Put(podPrefix+p.Key(), row)
	}

	why := "its Job has failed"
	if changes.Status.Cancelled {
		why = "its Job was cancelled"
	}

	for _, p := range changes.Delete {
		row, err := c.Pods.raw.GetTx(tx, p.Key())
		if err != nil || row.Value.Origin != p.Origin || row.Value.Finished() != p.Finished() {
			return errOutdated
		}
		if row.Value.SurvivesSet != p.SurvivesSet || row.Value.awaitsCount() != p.awaitsCount() {
			return errOutdated
		}

		// A pod that has not begun has no result to keep, so it is deleted.
		s := row.Value.Status
		hasStarted := s.Node != "" && len(s.Addrs) > 0
		switch {
		case changes.Status.Memory.Failure == "" || p.Finished() || s.Stop == Delete:
			err = c.Pods.discardTx(tx, p.Key())
		case hasStarted:
			err = c.Pods.failTx(tx, p.Key(), why)
		default:
			err = c.Pods.deletePodTx(tx, p.Key(), (*Pod).Finished)
		}

		if err != nil {
			return err
		}
	}

	return nil
}

func (c *ownerController) writeOtherRowsTx(tx *raftstore.Tx, m *managedSet, changes *Changes) (err error) {
	namespace := path.Dir(splitSetKey(m.key)) + "/"
	for _, claim := range changes.CreateClaims {
		err = errors.Join(err, c.Claims.createTx(tx, claim))
	}

	for _, name := range changes.DeleteClaims {
		err = errors.Join(err, c.Claims.scaleAwayTx(tx, namespace+name, ownedBy(m.owner, m.row.Create)))
	}

	if changes.Expired && !retireHeldJobTx(tx, m.owner) {
		tx.Delete(m.owner)
	}

	return err
}
