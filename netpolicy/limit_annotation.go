package netpolicy

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts"
)

// AnnotationLimits is the annotation that carries the Limit of rules in JSON, as in "ingress[0]=100,egress[2]=5",
// because Kubernetes has no field for it. In Go, set the rules' Limit fields instead.
const AnnotationLimits = "clusterparts.github.io/limits"

const limitsPath = "metadata.annotations[" + AnnotationLimits + "]"

// ruleLimits points to the Limit field of each rule, by the rule's name in the annotation.
type ruleLimits map[string]*uint32

func collectLimits[R any](rules func(Direction) []R, limit func(*R) *uint32) ruleLimits {
	l := ruleLimits{}
	for _, d := range directions {
		list := rules(d)
		for i := range list {
			l[fmt.Sprintf("%s[%d]", strings.ToLower(string(d)), i)] = limit(&list[i])
		}
	}
	return l
}

func (p *NetworkPolicy) limitFields() ruleLimits {
	return collectLimits(p.rulesFor, func(r *Rule) *uint32 { return &r.Limit })
}
func (p *ClusterPolicy) limitFields() ruleLimits {
	return collectLimits(p.rulesFor, func(r *ClusterRule) *uint32 { return &r.Limit })
}

// decodeLimits moves the limits from the annotation into the rules, and returns the other annotations.
func (f *validator) decodeLimits(annotations clusterparts.Labels, limits func() ruleLimits) clusterparts.Labels {
	text, ok := annotations[AnnotationLimits]
	if !ok {
		return annotations
	}

	rules := limits()
	for part := range strings.SplitSeq(text, ",") {
		name, number, _ := strings.Cut(strings.TrimSpace(part), "=")
		n, err := strconv.ParseUint(number, 10, 32)
		if to := rules[name]; to == nil || err != nil || n == 0 {
			f.addFault(limitsPath,
				"%q must be an existing rule, '=' and a number of connections per second, as in ingress[0]=100", part)
		} else {
			*to = uint32(n)
		}
	}

	rest := maps.Clone(annotations)
	delete(rest, AnnotationLimits)
	return rest
}

// encodeLimits returns annotations plus AnnotationLimits, if any rule has a limit.
func encodeLimits(annotations clusterparts.Labels, limits ruleLimits) clusterparts.Labels {
	var parts []string
	for _, name := range slices.Sorted(maps.Keys(limits)) {
		if n := *limits[name]; n > 0 {
			parts = append(parts, fmt.Sprintf("%s=%d", name, n))
		}
	}

	if parts == nil {
		return annotations
	}

	all := clusterparts.Labels{AnnotationLimits: strings.Join(parts, ",")}
	maps.Copy(all, annotations)
	return all
}
