package service

import (
	"fmt"
	"slices"
)

// ProblemKind classifies a Problem.
type ProblemKind uint8

// The kinds of problem that Repair finds.
const (
	// Leaked is a claim that is allocated but not in use. The claim is released when three consecutive Repairs find it,
	// because a recent allocation may not be in use yet.
	Leaked ProblemKind = 1 + iota
	// Missing is a claim that is in use but was not allocated. Repair allocates it.
	Missing
	// Duplicate is a value that two owners use. Claim.Owner keeps the value; Other needs a new value.
	Duplicate
	// WrongOwner is a value that Claim.Owner uses, but that was allocated to Other, which does not use it. Repair
	// reassigns it.
	WrongOwner
	// Outside is a claim that is in use but not allocatable from this pool. Repair only reports it.
	Outside
)

func (k ProblemKind) String() string {
	switch k {
	case Leaked:
		return "leaked"
	case Missing:
		return "missing"
	case Duplicate:
		return "duplicate"
	case WrongOwner:
		return "wrong owner"
	case Outside:
		return "outside the pool"
	}

	return fmt.Sprintf("ProblemKind(%d)", uint8(k))
}

// Problem is a difference between the pool's allocations and the claims in use.
type Problem struct {
	Kind     ProblemKind
	Claim    Claim
	Other    string // the other owner, if any
	Repaired bool
}

func (p Problem) String() string {
	s := fmt.Sprintf("%s: %s of %s", p.Kind, p.Claim.Key(), p.Claim.Owner)
	if p.Other != "" {
		s += ", also of " + p.Other
	}
	if p.Repaired {
		s += " (repaired)"
	}
	return s
}

// Repair compares the pool with live, the complete list of claims in use (the addresses and ports of all services, or
// the prefixes of all nodes). Repair fixes the problems that it can, and returns all problems, in order of owner.
func (p *Pool) Repair(live []Claim) []Problem {
	p.mu.Lock()
	defer p.mu.Unlock()

	live = slices.Clone(live)
	slices.SortFunc(live, compareClaims)
	live = slices.Compact(live)
	var found []Problem

	users := map[string][]string{} // the owners that use each key
	for _, c := range live {
		users[c.Key()] = append(users[c.Key()], c.Owner)
	}

	for _, c := range live {
		if c.checkFields() != nil || p.checkAllocatable(c) != nil {
			found = append(found, Problem{Kind: Outside, Claim: c})
			continue
		}

		h, taken := p.allocationOf(c)
		switch {
		case !taken:
			p.recordClaim(c, true)
			found = append(found, Problem{Kind: Missing, Claim: c, Repaired: true})
		case h.owner.name == c.Owner:
		case slices.Contains(users[c.Key()], h.owner.name):
			held := c
			held.Owner = h.owner.name
			found = append(found, Problem{Kind: Duplicate, Claim: held, Other: c.Owner})
		default:
			found = append(found, Problem{Kind: WrongOwner, Claim: c, Other: h.owner.name, Repaired: true})
			p.releaseClaim(c)
			p.recordClaim(c, true)
		}
	}

	leaks := map[string]int{}
	for _, name := range sortedKeys(p.owners) {
		for _, c := range p.claimsOf(name) {
			if slices.Contains(users[c.Key()], name) {
				continue
			}

			n := p.leaks[c.Key()+" "+name] + 1
			if n < 3 {
				leaks[c.Key()+" "+name] = n
			} else {
				p.releaseClaim(c)
			}

			found = append(found, Problem{Kind: Leaked, Claim: c, Repaired: n >= 3})
		}
	}

	p.leaks = leaks
	return found
}
