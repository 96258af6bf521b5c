package workload

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// loadSet returns the state of a row, brought up to the version in kv.
func (c *ownerController) loadSet(ctx context.Context, key string, kv raftstore.KV) (*managedSet, error) {
	c.mu.Lock()
	m := c.sets[key]
	c.mu.Unlock()

	if m == nil || m.row.Create != kv.Create {
		if m != nil { // one that was unloaded keeps its entry in surges, or a drain would not wait for it
			c.forgetSet(key)
		}

		m = &managedSet{
			key:          key,
			owner:        kv.Key,
			history:      map[string]Pod{},
			changedPods:  map[string]bool{},
			changedNodes: map[string]bool{},
		}

		row, err := Statuses(c.Store).Get(ctx, kv.Key, raftstore.Local())
		if _, damaged := errors.AsType[*table.DecodeError](err); !damaged && ignoreNotFound(err) != nil {
			return nil, err
		}

		m.stored = row.Value
		m.inherited = row.Value.Created != kv.Create
		if !m.inherited {
			m.status = m.stored
		}

		c.mu.Lock()
		c.sets[key] = m
		c.mu.Unlock()
	}

	if m.row.Mod == kv.Mod {
		return m, nil
	}
	if m.row.Mod != 0 { // otherwise the status was read just now
		c.noteRetirement(ctx, m)
	}

	m.row, m.busyAt = kv, time.Now()
	m.invalid = c.adoptRow(ctx, m, kv.Value)
	if m.invalid == nil {
		return m, nil
	}

	c.Logger.Warn("invalid row; its last valid version stays in effect", "key", kv.Key, "error", m.invalid)
	if n := len(m.status.Templates); m.planner == nil && n > 0 { // an earlier leader has seen a valid version
		if r, err := readRevision(ctx, c.Store, m.owner, m.status.Templates[n-1].Hash); err == nil {
			_ = c.adoptRow(ctx, m, r.Row) // if that fails too, the pods stay as they are
		}
	}

	return m, nil
}

// adoptRow makes a version of the row the one in effect, if it is valid.
func (c *ownerController) adoptRow(ctx context.Context, m *managedSet, data []byte) error {
	set, err := c.decode(m.key, data)
	switch {
	case err != nil:
		return err
	case m.status.Kind != "" && m.status.Kind != set.effectiveKind():
		return fieldError(string(set.effectiveKind()), m.key,
			"kind", fmt.Sprintf("cannot change from %s; delete the row first", m.status.Kind))
	case m.status.Memory.Claims != nil && !slices.Equal(m.status.Memory.Claims, listClaimNames(set.Claims)):
		return fieldError(string(StatefulSet), m.key, "claims", claimsCannotChange)
	case len(data) > maxRowBytes:
		return fieldError(string(set.effectiveKind()), m.key, "", fmt.Sprintf("has %d bytes; must have at most %d",
			len(data), maxRowBytes))
	}

	set.markConfigChanges(m.status.Memory.ConfigChanges)
	set.keepEarlierPolicy(&m.status)
	m.set = set
	m.validRow = data

	m.selector = set.podSelector(m.owner, m.row.Create)
	m.offersSeen = -1
	c.mu.Lock()
	c.noteSelector(m.key, m.selector)
	c.mu.Unlock()

	m.podBytes = max(m.podBytes, encodedSize(set.Pod))
	if m.planner != nil && m.planner.fitsSet(&set) {
		return nil
	}
	if set.converted != nil || set.Written != "" {
		c.recoverWrittenHashes(ctx, m)
	}

	m.planner = newPlanner(&set, m.status.Templates...)
	m.pool.recent = recentTakes{} // they say nothing about another template

	c.mu.Lock()
	defer c.mu.Unlock()

	for _, row := range c.PodCache.By(ByOwner, m.owner) {
		m.changedPods[row.Key] = true
	}
	for _, row := range c.PodCache.By(byTakenFrom, m.owner) {
		m.changedPods[row.Key] = true
	}

	if set.Kind == DaemonSet {
		c.daemonSets[m.key] = m
		for name := range c.nodes {
			m.changedNodes[name] = true
		}
	}

	return nil
}

func encodedSize(v any) int {
	data, _ := json.Marshal(v) // it was decoded or validated
	return len(data)
}

// A set is unloaded when it has been idle for so long. Loading a pod takes a few microseconds, so that stays below a
// hundredth of the time, whatever happens.
const idlePerSet, idlePerPod = 2 * time.Second, time.Millisecond

// unloadIfIdle drops the state of a set that has nothing to do, or returns when to try again. The next change loads it
// as a new leader does. Sets that follow nodes or configuration, or would search for their claims again, stay.
func (c *ownerController) unloadIfIdle(m *managedSet) time.Duration {
	if m.set.Kind == DaemonSet || m.set.DeleteClaimsWithSet || m.followsConfig || m.skewed || m.invalid != nil {
		return 0
	}

	idle := idlePerSet + idlePerPod*time.Duration(len(m.planner.pods.byName)+len(m.pool.idByPod))
	if m.status.Ready < m.status.Active { // more is about to happen
		idle += time.Minute
	}

	if wait := idle - time.Since(m.busyAt); wait > 0 {
		return wait
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	delete(c.sets, m.key)
	return 0
}

func (c *ownerController) forgetSet(key string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.surges.Delete(c.prefix + key)
	c.leaving.Delete(c.prefix + key)
	c.rollingOn.setEntry(path.Dir(splitSetKey(key)), key, false)
	c.noteSelector(key, nil)
	delete(c.sets, key)
	delete(c.daemonSets, key)
}
