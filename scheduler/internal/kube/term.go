package kube

import (
	"fmt"
	"slices"
	"strconv"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
)

// NodeMatcher is a compiled node selector term.
type NodeMatcher struct {
	labels  *clusterparts.Selector // nil: no such requirements
	numbers []numericRequirement
	names   []clusterparts.Requirement
}

// numericRequirement is a Gt or Lt requirement on a label.
type numericRequirement struct {
	key     string
	greater bool
	than    int64
}

// NewNodeMatcher compiles the matchExpressions (labels) and matchFields (names) of a term.
func NewNodeMatcher(labels, names []clusterparts.Requirement) (t NodeMatcher, err error) {
	var exprs []clusterparts.Requirement
	for _, r := range labels {
		if r.Operator != "Gt" && r.Operator != "Lt" {
			exprs = append(exprs, r)
			continue
		}

		if why := manifest.LabelKey(r.Key); why != "" {
			return t, fmt.Errorf("%q: %s", r.Key, why)
		}

		if len(r.Values) != 1 {
			return t, fmt.Errorf("%s %s needs one value", r.Key, r.Operator)
		}

		than, err := strconv.ParseInt(r.Values[0], 10, 64)
		if err != nil || than < 0 {
			return t, fmt.Errorf("%s %s %q: the value must be a non-negative integer", r.Key, r.Operator, r.Values[0])
		}

		t.numbers = append(t.numbers, numericRequirement{r.Key, r.Operator == "Gt", than})
	}

	if len(exprs) > 0 {
		t.labels, err = clusterparts.NewSelector(nil, exprs...)
	}

	t.names = names
	return t, err
}

// Matches reports whether the term selects a node. An empty term selects none.
func (t *NodeMatcher) Matches(name string, labels clusterparts.Labels) bool {
	if t.labels == nil && len(t.numbers)+len(t.names) == 0 || t.labels != nil && !t.labels.Matches(labels) {
		return false
	}

	for _, m := range t.numbers {
		v, err := strconv.ParseInt(labels[m.key], 10, 64)
		if err != nil || m.greater && v <= m.than || !m.greater && v >= m.than {
			return false
		}
	}

	return !slices.ContainsFunc(t.names, func(r clusterparts.Requirement) bool {
		return (r.Operator == clusterparts.OpIn) != (r.Values[0] == name)
	})
}

// PinnedNodeName returns a node name that the term requires, or "".
func (t *NodeMatcher) PinnedNodeName() string {
	if i := slices.IndexFunc(t.names, isOperatorIn); i >= 0 {
		return t.names[i].Values[0]
	}
	return ""
}

// AllowsNodeName reports whether name satisfies all of the term's In requirements on the node name.
func (t *NodeMatcher) AllowsNodeName(name string) bool {
	return !slices.ContainsFunc(t.names, func(r clusterparts.Requirement) bool {
		return isOperatorIn(r) && r.Values[0] != name
	})
}

func isOperatorIn(r clusterparts.Requirement) bool { return r.Operator == clusterparts.OpIn }
