package rules

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
)

// Direction is the direction of traffic, seen from the pod that a policy selects.
type Direction uint8

// The directions.
const (
	Ingress    Direction = iota // into a pod
	Egress                      // out of it
	Directions                  // how many there are
)

// Tier is a level of policies; tiers are evaluated in order. In Admin and Baseline the first matching rule decides,
// ordered by priority, policy key and position. In Standard any matching rule allows, and a pod that a policy selects
// is isolated. An isolated pod never reaches Baseline.
type Tier uint8

// The tiers.
const (
	Admin Tier = iota
	Standard
	Baseline
	Tiers // how many there are
)

// Target describes where a plan is enforced. Its fields are those of netpolicy.Target.
type Target struct {
	Node        string
	Pods        []string
	Table       string
	PodPrefixes []netip.Prefix
	PodLinks    []string
	AllowDHCP   bool
	LogDenied   bool
	DryRun      bool
}

// InsidePods reports whether the target is the network namespace of pods, and not that of a node.
func (t *Target) InsidePods() bool { return len(t.Pods) > 0 }

// NamesLink reports whether a link is one of PodLinks.
func (t *Target) NamesLink(name string) bool {
	return slices.ContainsFunc(t.PodLinks, func(pattern string) bool {
		stem, isPrefix := strings.CutSuffix(pattern, "*")
		return name == pattern || isPrefix && strings.HasPrefix(name, stem)
	})
}

// Guards reports whether the policies of p are enforced at the target.
func (t *Target) Guards(p *clusterparts.Pod) bool {
	if t.InsidePods() {
		return slices.Contains(t.Pods, p.Key())
	}
	return t.Node == "" || t.Node == p.Node
}
