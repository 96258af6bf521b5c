package netpolicy

import (
	"fmt"
	"net/netip"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts"
)

// Flow is the first packet of a connection, after a service's address was translated to a pod's.
type Flow struct {
	// Src and Dst are the two ends of the flow. The port of Src is ignored, and so is the port of Dst if Proto has no
	// ports. A flow that lacks either address is denied with NoAddress.
	Src, Dst netip.AddrPort
	// Proto is TCP (the default), UDP or SCTP. Unlike in policies, case is ignored, so that "tcp" is not silently a
	// protocol that no rule names. Any other name is matched only by rules without ports.
	Proto clusterparts.Protocol
	// Service is true if the client connected to a service's address. Service matters only when a pod reaches itself:
	// through a service the flow leaves the pod, so ClusterPolicies apply, while no policy applies to the pod's own
	// address.
	Service bool
}

func (f Flow) canonicalProto() clusterparts.Protocol { return canonicalProtocol(f.Proto) }

func (f Flow) String() string {
	return fmt.Sprintf("%s %s > %s", f.canonicalProto(), f.Src, f.Dst)
}

// Decision is the verdict on a flow. Each direction is decided separately, and both must allow it.
type Decision struct {
	Allow   bool
	Egress  Step // by the policies of the source
	Ingress Step // by the policies of the destination
}

// Step is one direction of a Decision.
type Step struct {
	Why Why

	by, passed *compiledRule // pointers keep a Step small, as every decision copies it
}

// By returns the deciding rule or, for Isolated, the isolating policies. The result is empty for the other reasons.
func (s Step) By() []RuleRef {
	switch {
	case s.by == nil:
		return nil
	case s.by.defaultOf != nil:
		return s.by.defaultOf.policyRefs()
	}
	return []RuleRef{s.by.ruleRef()}
}

// Passed returns the last rule that passed the decision on to the next tier, if any did.
func (s Step) Passed() (RuleRef, bool) {
	if s.passed == nil {
		return RuleRef{}, false
	}
	return s.passed.ruleRef(), true
}

// Limit returns how many new connections per second the deciding rule allows; the excess is dropped. 0 means no limit.
func (s Step) Limit() uint32 {
	if s.by == nil {
		return 0
	}
	return s.by.limit
}

// Allows reports whether this direction lets the flow pass.
func (s Step) Allows() bool { return s.Why != Isolated && s.Why != Refused && s.Why != NoAddress }

func (s Step) String() string {
	by := s.By()
	if len(by) == 0 {
		return s.Why.String()
	}

	var b strings.Builder
	b.WriteString(s.Why.String() + " (")
	for i, r := range by {
		if i > 0 {
			b.WriteString(", ")
		}
		b.WriteString(r.String())
	}

	return b.String() + ")" + s.limitSuffix()
}

func (s Step) limitSuffix() string {
	if n := s.Limit(); n > 0 {
		return fmt.Sprintf(", at most %d a second", n)
	}
	return ""
}

// Why is the reason for a Step.
type Why uint8

// The reasons. All but Isolated, Refused and NoAddress allow.
const (
	NotAPod     Why = iota // this end is not a pod, or is a host-network pod
	NotIsolated            // no NetworkPolicy selects the pod in this direction, and no rule of a ClusterPolicy decides
	Self                   // a pod talks to its own address
	LocalNode              // a node reaches the pods it runs
	Isolated               // NetworkPolicies select the pod, and none of their rules matches: denied
	ByRule                 // a rule accepts
	Refused                // a rule of a ClusterPolicy denies
	NoAddress              // an end of the flow has no address: denied in both directions
)

func (w Why) String() string {
	switch w {
	case NotAPod:
		return "not a pod"
	case NotIsolated:
		return "not isolated"
	case Self:
		return "itself"
	case LocalNode:
		return "its own node"
	case Isolated:
		return "isolated"
	case ByRule:
		return "rule"
	case Refused:
		return "denied by rule"
	case NoAddress:
		return "no address"
	}

	return "Why(" + strconv.Itoa(int(w)) + ")"
}

// RuleRef names a rule, or a whole object.
type RuleRef struct {
	Kind      string // NetworkPolicy or ClusterNetworkPolicy
	Object    string // its Key
	Direction Direction
	Rule      int  // index in the direction's rules; -1: the object itself
	Tier      Tier // empty for a NetworkPolicy
}

func (r RuleRef) String() string {
	s := strings.TrimSpace(string(r.Tier) + " " + r.Kind + " " + r.Object)
	if r.Rule >= 0 {
		s += fmt.Sprintf(" %s[%d]", strings.ToLower(string(r.Direction)), r.Rule)
	}
	return s
}

// DeniedError is returned by Admit for a flow that the policies forbid.
type DeniedError struct {
	Flow     Flow
	Decision Decision
}

func (e *DeniedError) Error() string {
	why := ""
	if !e.Decision.Egress.Allows() {
		why = "; egress: " + e.Decision.Egress.String()
	}
	if !e.Decision.Ingress.Allows() {
		why += "; ingress: " + e.Decision.Ingress.String()
	}
	return "netpolicy: denied: " + e.Flow.String() + why
}
