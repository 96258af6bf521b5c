package workload

import (
	"context"
	"strings"
	"sync"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/scheduler"
)

// watchPods notes which pods of which rows have changed.
func (c *ownerController) watchPods(ctx context.Context, due func(string)) error {
	rowOfPod := map[string]string{}
	noteChange := func(row, pod string) {
		c.mu.Lock()
		if m := c.sets[row]; m != nil {
			m.changedPods[pod] = true
		}
		c.mu.Unlock()
		due(row)
	}

	for ev, err := range c.PodCache.Watch(ctx) {
		if err != nil {
			return err
		}
		if ev.Op != clusterparts.Put && ev.Op != clusterparts.Delete {
			c.podsRead.Set(ev.Revision)
			continue
		}

		if ev.Op == clusterparts.Put {
			c.noteOrphan(ev.Key, ev.Value, due)
		} else {
			c.noteOrphan(ev.Key, nil, due)
		}

		row, ours := "", false
		if ev.Op == clusterparts.Put && ev.Value.Origin.Kind != "" {
			row, ours = strings.CutPrefix(ev.Value.Owner, c.prefix)
		} else if ev.Op == clusterparts.Put && ev.Value.Status.Taken != nil {
			row, ours = strings.CutPrefix(ev.Value.Status.Taken.Set, c.prefix)
		}

		if before, had := rowOfPod[ev.Key]; had && (!ours || before != row) {
			delete(rowOfPod, ev.Key)
			noteChange(before, ev.Key)
		}

		if ours {
			rowOfPod[ev.Key] = row
			noteChange(row, ev.Key)
		}
	}

	return clusterparts.ErrWatchEnded
}

// watchNodes notes the changed nodes for each DaemonSet.
func (c *ownerController) watchNodes(ctx context.Context, due func(string)) error {
	noteChange := func(change func() (node string)) error {
		c.mu.Lock()
		defer c.mu.Unlock()
		node := change()
		for key, m := range c.daemonSets {
			m.changedNodes[node] = true
			due(key)
		}
		return nil
	}

	var first sync.Once
	return clusterparts.Follow(ctx,
		func(uint64) (err error) {
			first.Do(func() { err = noteChange(func() string { c.nodesSynced = true; return "" }) })
			return err
		},
		clusterparts.In(c.Nodes,
			func(n scheduler.Node) error {
				return noteChange(func() string { c.storeNode(n.Name, &n); return n.Name })
			},
			func(name string) error { return noteChange(func() string { c.storeNode(name, nil); return name }) }))
}

// storeNode adds or replaces a node; nil removes it. The caller holds mu.
func (c *ownerController) storeNode(name string, n *scheduler.Node) {
	c.nodeHistory.noteNode(name, c.nodes[name], n)
	c.nodes[name] = n
	if n == nil {
		delete(c.nodes, name)
	}
}
