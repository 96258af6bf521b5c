package poddisk

import (
	"context"
	"maps"
	"path/filepath"
	"time"
)

// Claim is the account of a claim's data on a local disk, whether or not a pod uses the claim.
type Claim struct {
	account Account // for its tally of files
	path    string
}

// OpenClaim takes the directory or the image of a claim. The result need not be closed.
func (all *Accounts) OpenClaim(path string) *Claim {
	return &Claim{account: Account{all: all}, path: path}
}

// Recount is like [Account.Recount], and sets only ByDevice. It includes the deleted files that the users hold in the
// claim. In place of a partial count it returns the last whole one, unless that began before since.
func (c *Claim) Recount(users []*Account, since time.Time) func(context.Context) *Count {
	await := c.account.recountWith(func(ctx context.Context, counter *Counter) *Count {
		c.count(ctx, counter, users)
		return &Count{ByDevice: counter.ByDevice()}
	})

	return func(ctx context.Context) *Count {
		count, last := await(ctx), c.account.files.lastCount()
		if count.IsPartial && last != nil && !last.Time.Before(since) {
			return last
		}
		return count
	}
}

func (c *Claim) count(ctx context.Context, counter *Counter, users []*Account) {
	path, err := filepath.EvalSymlinks(c.path)
	if err != nil { // the claim has just been removed
		return
	}

	counter.Add(ctx, path)

	top, _ := inspectPath(path)
	for _, user := range users {
		for _, f := range findDeleted(ctx, user.listPIDs(), []string{path}) {
			if f.volume == path && f.id.device == top.id.device {
				counter.addDeleted(f, path)
			}
		}
	}
}

// listPIDs returns the processes of the pod's containers.
func (a *Account) listPIDs() (pids []int) {
	a.mu.Lock()
	layers := maps.Clone(a.layers)
	a.mu.Unlock()

	for _, l := range layers {
		if l.PIDs != nil {
			pids = append(pids, l.PIDs()...)
		}
	}

	return pids
}
