package pressure

import (
	"context"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddisk"
)

// Claim is one whose data is on this machine.
type Claim struct {
	Key     string // namespace/name
	Path    string // its directory or its image
	Size    int64  // its request in bytes; 0: none
	IsImage bool   // it cannot pass its request
}

// holder is a pod or a claim, as the owner of files on one disk, of memory or of process IDs.
type holder struct {
	id    string
	claim *Claim // nil for a pod
	pods  []Pod  // the pod, or those that can write to the claim
	await func(context.Context) *poddisk.Count

	// A search sets these, in the unit of its shortage.
	count        *poddisk.Count
	used, beyond int64 // beyond its request
	grown        int64 // since the census
	regrown      int64 // during the shortage, and since a pod was last evicted for it
}

// countHolders begins a count of each pod, and of each claim on a disk. since is as for poddisk.Claim.Recount.
func (m *Monitor) countHolders(d *disk, pods []Pod, since time.Time) (holders []*holder) {
	for _, p := range pods {
		if p.Account != nil {
			id := fmt.Sprint(placementOf(p.Pod))
			holders = append(holders, &holder{id: id, pods: []Pod{p}, await: p.Account.Recount()})
		}
	}

	known := d.claims
	d.claims = map[string]*poddisk.Claim{}
	for _, c := range m.listClaims(d, pods) {
		account := known[c.Path]
		if account == nil {
			account = m.cfg.OpenClaim(c.Path)
		}
		d.claims[c.Path] = account

		users, writers := findUsers(c, pods)
		holders = append(holders, &holder{id: c.Key, claim: &c, pods: writers, await: account.Recount(users, since)})
	}

	return holders
}

// census is what the holders had before a shortage. Size alone does not tell a holder that has filled the disk from one
// that has long been large.
type census struct {
	used, free poddisk.Amount            // of the disk
	counts     map[string]poddisk.Amount // by holder.id; nil before the first census
	pending    []*holder
	began      time.Time
	next       time.Time // no census begins earlier
}

// censusFactor keeps the censuses of large trees to a twentieth of the time.
const censusFactor = 20

// takeCensus counts a disk whenever its free room has changed by a quarter. So an idle node counts nothing,
// and most of what has been written since a census is what has used up the room. It waits for no count.
func (m *Monitor) takeCensus(ctx context.Context, d *disk) {
	c := &d.census
	c.collect(ctx, d.device)
	if d.bytes.isAcute() || d.inodes.isAcute() {
		return
	}

	free := poddisk.Amount{Bytes: d.bytes.free, Inodes: d.inodes.free}
	if c.counts == nil {
		c.used = d.used
	}
	if c.free == (poddisk.Amount{}) {
		c.free = free
	}

	isDue := hasMoved(c.free.Bytes, free.Bytes) || hasMoved(c.free.Inodes, free.Inodes)
	if !isDue || !d.bytes.isAmple() || !d.inodes.isAmple() || len(c.pending) > 0 || time.Now().Before(c.next) {
		return
	}

	*c = census{used: d.used, free: free, counts: map[string]poddisk.Amount{}, began: time.Now()}
	c.pending = m.countHolders(d, m.cfg.Pods(), c.began)
}

// collect takes the counts that have ended.
func (c *census) collect(ctx context.Context, device uint64) {
	ended, cancel := context.WithCancel(ctx)
	cancel()

	var pending []*holder
	for _, h := range c.pending {
		count := h.await(ended)
		if count.IsPartial {
			pending = append(pending, h)
			c.next = time.Now().Add(censusFactor * time.Since(c.began))
		} else {
			c.counts[h.id] = count.ByDevice[device]
		}
	}

	c.pending = pending
}

// recall returns the most that a holder can have had at the census. lost is the most that the disk has lost since.
func (c *census) recall(h *holder, unit poddisk.Unit, lost int64) int64 {
	most := min(h.used, unit.Of(c.used))
	if count, isCounted := c.counts[h.id]; isCounted {
		return min(unit.Of(count), most)
	}

	isNew := c.counts != nil && len(c.pending) == 0 && h.used <= lost
	if isNew {
		return 0
	}

	return most
}
