package clusterparts

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

// Operator is the comparison of a [Requirement].
type Operator string

// The operators of label selectors.
const (
	OpIn           Operator = "In"           // the key exists and its value is in Values
	OpNotIn        Operator = "NotIn"        // the key does not exist, or its value is not in Values
	OpExists       Operator = "Exists"       // the key exists
	OpDoesNotExist Operator = "DoesNotExist" // the key does not exist
)

// Requirement is one condition on labels.
type Requirement struct {
	Key      string   `json:"key"`
	Operator Operator `json:"operator"`
	Values   []string `json:"values,omitempty"` // at least one for In and NotIn, none for the other operators
}

// Selector matches the label sets that meet all of its requirements. A Selector is immutable, safe for concurrent use,
// and matches without allocating. A nil *Selector matches nothing; an empty Selector matches everything.
//
// The JSON form of a Selector is Kubernetes' LabelSelector, with matchLabels and matchExpressions.
type Selector struct {
	reqs []Requirement // sorted and without duplicates, as are the values of each
}

// NewSelector returns a selector that requires all labels in match and all expressions. The error joins a [*FieldError]
// for each invalid field, with paths such as "matchExpressions[0].values".
func NewSelector(match Labels, exprs ...Requirement) (*Selector, error) {
	var f manifest.Faults
	s := buildSelector(&f, match, exprs)
	if err := joinFieldErrors(f, "Selector"); err != nil {
		return nil, err
	}
	return s, nil
}

func buildSelector(f *manifest.Faults, match Labels, exprs []Requirement) *Selector {
	validateLabelMap(f, "matchLabels", match)
	s := &Selector{}
	for k, v := range match {
		s.reqs = append(s.reqs, Requirement{k, OpIn, []string{v}})
	}

	for i, r := range exprs {
		r.validateFields(f, fmt.Sprintf("matchExpressions[%d]", i))
		r.Values = slices.Compact(slices.Sorted(slices.Values(r.Values)))
		s.reqs = append(s.reqs, r)
	}

	slices.SortFunc(s.reqs, Requirement.compare)
	s.reqs = slices.CompactFunc(s.reqs, func(a, b Requirement) bool { return a.compare(b) == 0 })
	return s
}

func (r Requirement) validateFields(f *manifest.Faults, path string) {
	if why := manifest.LabelKey(r.Key); why != "" {
		f.Addf(path+".key", "%q: %s", r.Key, why)
	}

	switch r.Operator {
	case OpIn, OpNotIn:
		if len(r.Values) == 0 {
			f.Add(path+".values", "must not be empty when operator is In or NotIn")
		}
	case OpExists, OpDoesNotExist:
		if len(r.Values) > 0 {
			f.Add(path+".values", "must be empty when operator is Exists or DoesNotExist")
		}
	default:
		f.Addf(path+".operator", "is %q, must be In, NotIn, Exists or DoesNotExist", r.Operator)
	}

	for i, v := range r.Values {
		if why := manifest.LabelValue(v); why != "" {
			f.Addf(fmt.Sprintf("%s.values[%d]", path, i), "%q: %s", v, why)
		}
	}
}

func (r Requirement) compare(o Requirement) int {
	return cmp.Or(strings.Compare(r.Key, o.Key), strings.Compare(string(r.Operator), string(o.Operator)),
		slices.Compare(r.Values, o.Values))
}

// Matches reports whether l meets every requirement.
func (s *Selector) Matches(l Labels) bool {
	if s == nil {
		return false
	}
	for i := range s.reqs {
		if !s.reqs[i].matchesLabels(l) {
			return false
		}
	}
	return true
}

func (r *Requirement) matchesLabels(l Labels) bool {
	v, has := l[r.Key]
	switch r.Operator {
	case OpIn:
		return has && r.hasValue(v)
	case OpNotIn:
		return !has || !r.hasValue(v)
	case OpExists:
		return has
	case OpDoesNotExist:
		return !has
	}

	return false
}

func (r *Requirement) hasValue(v string) bool {
	if len(r.Values) > 8 {
		_, found := slices.BinarySearch(r.Values, v)
		return found
	}
	return slices.Contains(r.Values, v)
}

// Empty reports whether the selector has no requirements and therefore matches everything.
func (s *Selector) Empty() bool { return s != nil && len(s.reqs) == 0 }

// Requirements returns a copy of the requirements, sorted by key.
func (s *Selector) Requirements() []Requirement {
	if s == nil {
		return nil
	}
	reqs := slices.Clone(s.reqs)
	for i := range reqs {
		reqs[i].Values = slices.Clone(reqs[i].Values)
	}
	return reqs
}

// Equal reports whether both selectors have the same requirements, in any order.
func (s *Selector) Equal(o *Selector) bool {
	if s == nil || o == nil {
		return s == o
	}
	return slices.EqualFunc(s.reqs, o.reqs, func(a, b Requirement) bool { return a.compare(b) == 0 })
}

// String returns the selector in the syntax of [ParseSelector], or "<none>" if it is nil.
func (s *Selector) String() string {
	if s == nil {
		return "<none>"
	}

	var b strings.Builder
	for i, r := range s.reqs {
		if i > 0 {
			b.WriteByte(',')
		}

		switch {
		case r.Operator == OpExists:
			b.WriteString(r.Key)
		case r.Operator == OpDoesNotExist:
			b.WriteString("!" + r.Key)
		case len(r.Values) == 1 && r.Operator == OpIn:
			b.WriteString(r.Key + "=" + r.Values[0])
		case len(r.Values) == 1:
			b.WriteString(r.Key + "!=" + r.Values[0])
		default:
			b.WriteString(r.Key + " " + strings.ToLower(string(r.Operator)) + " (" + strings.Join(r.Values, ",") + ")")
		}
	}

	return b.String()
}

// labelSelector is the JSON form of a Selector.
type labelSelector struct {
	MatchLabels      Labels        `json:"matchLabels,omitempty"`
	MatchExpressions []Requirement `json:"matchExpressions,omitempty"`
}

// MarshalJSON encodes a Kubernetes LabelSelector. Requirements for exactly one value go into matchLabels.
func (s *Selector) MarshalJSON() ([]byte, error) {
	if s == nil {
		return []byte("null"), nil
	}

	var k labelSelector
	for _, r := range s.reqs {
		if _, taken := k.MatchLabels[r.Key]; r.Operator != OpIn || len(r.Values) != 1 || taken {
			k.MatchExpressions = append(k.MatchExpressions, r)
			continue
		}
		if k.MatchLabels == nil {
			k.MatchLabels = Labels{}
		}
		k.MatchLabels[r.Key] = r.Values[0]
	}

	return json.Marshal(k)
}

// UnmarshalJSON strictly decodes and validates a Kubernetes LabelSelector. The error joins a [*FieldError] for each
// invalid field.
func (s *Selector) UnmarshalJSON(data []byte) error {
	var k labelSelector
	f := manifest.Faults(manifest.Decode(data, &k))
	c := buildSelector(&f, k.MatchLabels, k.MatchExpressions)
	if err := joinFieldErrors(f, "Selector"); err != nil {
		return err
	}
	*s = *c
	return nil
}
