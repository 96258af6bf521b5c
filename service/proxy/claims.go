package proxy

import "slices"

// claimSet decides which of several services owns each frontend. nil means no owner.
type claimSet struct {
	owners map[frontendKey]*serviceEntry
	// The other claimants in order of arrival; a list is never empty, and never modified in place.
	rivals  map[frontendKey][]*serviceEntry
	undoLog []claimUndo
}

type claimUndo struct {
	key    frontendKey
	owner  *serviceEntry
	rivals []*serviceEntry
}

// rankFunc ranks a claim; the lowest rank wins. On a tie the owner stays, or else the earliest claimant wins.
type rankFunc func(frontendKey, *serviceEntry) int

func newClaimSet() claimSet {
	return claimSet{owners: map[frontendKey]*serviceEntry{}, rivals: map[frontendKey][]*serviceEntry{}}
}

// beginChange starts a change that rollBackChange can undo.
func (c *claimSet) beginChange() { c.undoLog = nil }

// rollBackChange restores owners and rivals as of beginChange, without ranking them again.
func (c *claimSet) rollBackChange() {
	for _, p := range slices.Backward(c.undoLog) {
		c.storeClaim(p.key, p.owner, p.rivals)
	}
	c.undoLog = nil
}

// hasRivals reports whether any key has more than one claimant.
func (c *claimSet) hasRivals() bool { return len(c.rivals) > 0 }

// addClaim adds a claim, or ranks an existing one again. Claimants that gain or lose the key are appended to touched,
// each once.
func (c *claimSet) addClaim(k frontendKey, s *serviceEntry, rank rankFunc, touched []*serviceEntry) []*serviceEntry {
	o, r := c.saveForUndo(k)
	if o == nil {
		o = s
	} else if o != s && !slices.Contains(r, s) {
		r = append(slices.Clip(r), s)
	}
	return c.electOwner(k, o, r, rank, touched)
}

// removeClaim is the inverse of addClaim.
func (c *claimSet) removeClaim(k frontendKey, s *serviceEntry, rank rankFunc, touched []*serviceEntry) []*serviceEntry {
	o, r := c.saveForUndo(k)
	if o == s {
		o = nil
	} else if i := slices.Index(r, s); i >= 0 {
		r = slices.Delete(slices.Clone(r), i, i+1)
	}
	return c.electOwner(k, o, r, rank, touched)
}

// saveForUndo logs and returns the current state of k.
func (c *claimSet) saveForUndo(k frontendKey) (owner *serviceEntry, rivals []*serviceEntry) {
	c.undoLog = append(c.undoLog, claimUndo{k, c.owners[k], c.rivals[k]})
	return c.owners[k], c.rivals[k]
}

// electOwner gives k to the claimant with the best rank.
func (c *claimSet) electOwner(
	k frontendKey, owner *serviceEntry, rivals []*serviceEntry, rank rankFunc, touched []*serviceEntry,
) []*serviceEntry {
	if len(rivals) > 0 {
		all := rivals
		if owner != nil {
			all = append([]*serviceEntry{owner}, rivals...)
		}

		best, least := 0, rank(k, all[0])
		for i := 1; i < len(all); i++ {
			if n := rank(k, all[i]); n < least {
				best, least = i, n
			}
		}

		if winner := all[best]; winner != owner {
			for _, s := range []*serviceEntry{owner, winner} {
				if s != nil && !slices.Contains(touched, s) {
					touched = append(touched, s)
				}
			}
			owner, rivals = winner, slices.Delete(slices.Clone(all), best, best+1)
		}
	}

	c.storeClaim(k, owner, rivals)
	return touched
}

func (c *claimSet) storeClaim(k frontendKey, owner *serviceEntry, rivals []*serviceEntry) {
	c.owners[k] = owner
	if owner == nil {
		delete(c.owners, k)
	}
	c.rivals[k] = rivals
	if len(rivals) == 0 {
		delete(c.rivals, k)
	}
}
