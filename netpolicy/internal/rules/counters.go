package rules

import (
	"strings"

	"github.com/clusterparts/clusterparts/internal/nft"
)

// IDs of the rules that have counters.
const (
	ruleAllowed = "allowed"
	ruleDenied  = "denied"
	ruleUnknown = "unknown"
	ruleSpoofed = "spoofed"

	ruleFastPath = "straight"
)

// LogPrefixes maps the nflog prefix of a denied packet to its direction, or to nil if no policy denied it.
var LogPrefixes = map[string][]Direction{
	directionName(Ingress):              {Ingress},
	directionName(Egress):               {Egress},
	ruleUnknown:                         nil,
	LogSpoofed:                          nil,
	directionName(Ingress) + LogLimited: {Ingress},
	directionName(Egress) + LogLimited:  {Egress},
}

// LogSpoofed is the log prefix for a spoofed source. LogLimited ends the prefix for packets above a rate limit.
const (
	LogSpoofed = ruleSpoofed
	LogLimited = "-" + ruleLimited
)

// CounterKind is what a rule of the table counts.
type CounterKind uint8

// What rules count.
const (
	CountsNothing CounterKind = iota
	CountsAllowed             // in a direction
	CountsDenied              // in a direction
	CountsLimited             // in a direction
	CountsUnknown
	CountsSpoofed
	CountsRevoked
)

// CounterKindOf returns what the rule with this ID in this chain counts.
func CounterKindOf(chain, rule string) (CounterKind, Direction) {
	d := Egress
	if strings.HasPrefix(chain, directionName(Ingress)) {
		d = Ingress
	}

	switch {
	case strings.HasPrefix(rule, nft.RevokedRuleID):
		return CountsRevoked, d
	case rule == ruleFastPath:
		return CountsAllowed, Ingress
	case rule == ruleUnknown:
		return CountsUnknown, d
	case rule == ruleSpoofed:
		return CountsSpoofed, d
	case rule == ruleDenied:
		return CountsDenied, d
	case rule == ruleLimited:
		return CountsLimited, d
	case strings.HasPrefix(rule, ruleAllowed):
		return CountsAllowed, d
	}

	return CountsNothing, d
}
