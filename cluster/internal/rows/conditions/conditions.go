// Package conditions keeps the node conditions: the lasting faults that a node finds in itself. While a condition
// lasts, it is in the node's row and in its Stats. The API calls conditions "troubles".
//
// Any part of the node may report to the [Set]. The package also has the checks that belong to no other part: of the
// node's certificate, and of its network.
package conditions

import (
	"log/slog"
	"maps"
	"sync"

	"github.com/clusterparts/clusterparts/cluster/internal/rows/events"
	"github.com/clusterparts/clusterparts/cluster/state"
)

// Condition is a kind of lasting fault.
type Condition struct {
	name       string
	repelsPods bool // the condition is among the row's Conditions; otherwise among its Warnings
	unready    bool // /readyz fails
}

// The conditions. Package state explains their names.
var (
	DiskPressure        = Condition{name: state.DiskPressure, repelsPods: true}
	MemoryPressure      = Condition{name: state.MemoryPressure, repelsPods: true}
	PIDPressure         = Condition{name: state.PIDPressure, repelsPods: true}
	DiskFailure         = Condition{name: state.DiskFailure, repelsPods: true, unready: true}
	AddressLost         = Condition{name: state.AddressLost, repelsPods: true, unready: true}
	Outdated            = Condition{name: state.Outdated}
	CertificateExpiring = Condition{name: state.CertificateExpiring}
	CertificateInvalid  = Condition{name: state.CertificateInvalid, unready: true}
	Unauthenticated     = Condition{name: state.Unauthenticated}
	ServicesUnserved    = Condition{name: state.ServicesUnserved}
	PodsUnreachable     = Condition{name: state.PodsUnreachable}
	HostMisconfigured   = Condition{name: state.HostMisconfigured}
	ShareUnsaved        = Condition{name: state.ShareUnsaved}
	Cloned              = Condition{name: state.Cloned}
	TwinCluster         = Condition{name: state.TwinCluster}
	ClockSkew           = Condition{name: state.ClockSkew}
	VolumeReplaced      = Condition{name: state.VolumeReplaced}
	RestartWouldFail    = Condition{name: state.RestartWouldFail}
)

var all = []Condition{
	DiskPressure, MemoryPressure, CertificateExpiring, CertificateInvalid, Unauthenticated, ServicesUnserved,
	PodsUnreachable, HostMisconfigured, ShareUnsaved, DiskFailure, AddressLost, Outdated, Cloned, TwinCluster,
	PIDPressure, ClockSkew, VolumeReplaced, RestartWouldFail,
}

// Config is what a [Set] needs of its node. Both fields are required.
type Config struct {
	// Changed is called when a condition has begun, has ended, or has a new reason. It must not block.
	Changed func()
	Logger  *slog.Logger
}

// Set has the reason for each present condition of a node. It is safe for concurrent use.
type Set struct {
	cfg Config

	mu      sync.Mutex
	reasons map[Condition]string
}

// NewSet returns a Set without conditions.
func NewSet(cfg Config) *Set { return &Set{cfg: cfg, reasons: map[Condition]string{}} }

// Report sets the reason for a condition, or ends the condition if the reason is "". Report does not block. Each new
// reason is a write to the store, so a reason should contain no number that keeps changing.
func (s *Set) Report(c Condition, reason string) {
	reason = events.Shorten(reason)

	s.mu.Lock()
	before := s.reasons[c]
	s.reasons[c] = reason
	s.mu.Unlock()

	if reason == before {
		return
	}

	s.cfg.Changed()
	if reason == "" {
		s.cfg.Logger.Info("a trouble of the node is over", "trouble", c.name)
	} else {
		s.cfg.Logger.Warn("the node is in trouble", "trouble", c.name, "reason", reason)
	}
}

func (s *Set) reason(c Condition) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.reasons[c]
}

// Has reports whether the node has a condition.
func (s *Set) Has(c Condition) bool { return s.reason(c) != "" }

// Present reports by name, for every condition that exists, whether the node has it.
func (s *Set) Present() map[string]bool {
	present := map[string]bool{}
	for _, c := range all {
		present[c.name] = s.reason(c) != ""
	}
	return present
}

// Reasons returns the reasons of the present conditions, by name.
func (s *Set) Reasons() map[string]string {
	reasons := map[string]string{}
	for _, c := range all {
		if reason := s.reason(c); reason != "" {
			reasons[c.name] = reason
		}
	}
	return reasons
}

// AddTo adds the present conditions to a node's attributes. An entry that the application has set wins. AddTo replaces
// the maps and does not modify them, since gossip may share them.
func (s *Set) AddTo(a *state.NodeAttributes) {
	for _, c := range all {
		reason := s.reason(c)
		if reason == "" {
			continue
		}

		into := &a.Warnings
		if c.repelsPods {
			into = &a.Conditions
		}

		with := map[string]string{c.name: reason}
		maps.Copy(with, *into)
		*into = with
	}
}

// WhyUnready returns the reason for a present condition that fails /readyz, or "".
func (s *Set) WhyUnready() string {
	for _, c := range all {
		if reason := s.reason(c); c.unready && reason != "" {
			return reason
		}
	}
	return ""
}
