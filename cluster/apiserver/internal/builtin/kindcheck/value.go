package kindcheck

import (
	"fmt"
	"iter"
	"maps"
	"reflect"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/api/resource"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// value is a place in a normalized object, which may be missing. Its checks add to the findings of the whole object.
// A check of a missing value passes, unless its name begins with "require".
type value struct {
	raw    any
	stored any // what was there before an update; nil within a list
	path   *field.Path
	*findings
}

type findings struct {
	isUpdate bool
	errs     field.ErrorList
}

func (f *findings) add(errs ...*field.Error) { f.errs = append(f.errs, errs...) }

// at returns a member. The path has dots.
func (v value) at(path string) value {
	for name := range strings.SplitSeq(path, ".") {
		v = v.member(name, v.path.Child(name))
	}
	return v
}

// key returns an entry of a map.
func (v value) key(name string) value { return v.member(name, v.path.Key(name)) }

func (v value) member(name string, path *field.Path) value {
	members, _ := v.raw.(map[string]any)
	stored, _ := v.stored.(map[string]any)
	return value{members[name], stored[name], path, v.findings}
}

// entries returns those of a map, in the order of their keys.
func (v value) entries() iter.Seq2[string, value] {
	return func(yield func(string, value) bool) {
		members, _ := v.raw.(map[string]any)
		for _, name := range slices.Sorted(maps.Keys(members)) {
			if !yield(name, v.key(name)) {
				return
			}
		}
	}
}

func (v value) items() (all []value) {
	items, _ := v.raw.([]any)
	for i, item := range items {
		all = append(all, value{item, nil, v.path.Index(i), v.findings})
	}
	return all
}

// column returns one member of each item.
func (v value) column(path string) (all []value) {
	for _, item := range v.items() {
		all = append(all, item.at(path))
	}
	return all
}

// with returns another value at the same path, such as the key of an entry.
func (v value) with(raw any) value {
	v.raw = raw
	return v
}

// reportedAt returns the same value, whose faults get another path.
func (v value) reportedAt(other value) value {
	v.path = other.path
	return v
}

// old returns the value before an update.
func (v value) old() value { return v.with(v.stored) }

// orEmpty lets a missing text be checked as "".
func (v value) orEmpty() value { return v.with(v.text()) }

func (v value) text() string {
	text, _ := v.raw.(string)
	return text
}

func (v value) number() int64 {
	n, _ := v.raw.(int64)
	return n
}

func (v value) quantity() *resource.Quantity {
	q, _ := resource.ParseQuantity(v.text()) // only a missing one does not parse, and is zero
	return &q
}

func typed[T any](v value) *T {
	members, _ := v.raw.(map[string]any)
	return kube.As[T](&kube.Object{Object: members})
}

// length counts the bytes of a text, or the items of a list or a map. Any other value that is set counts as one.
func (v value) length() int {
	switch raw := v.raw.(type) {
	case nil:
		return 0
	case string:
		return len(raw)
	case []any:
		return len(raw)
	case map[string]any:
		return len(raw)
	}

	return 1
}

func (v value) isSet() bool             { return v.raw != nil }
func (v value) isEmpty() bool           { return v.length() == 0 }
func (v value) isTrue() bool            { return v.raw == true }
func (v value) is(texts ...string) bool { return slices.Contains(texts, v.text()) }

func (v value) contains(text string) bool {
	items, _ := v.raw.([]any)
	return slices.Contains(items, any(text))
}

func (v value) hasKey(name string) bool {
	members, _ := v.raw.(map[string]any)
	_, has := members[name]
	return has
}

// present returns those of the named members that are set.
func (v value) present(names ...string) (set []value) {
	for _, name := range names {
		if member := v.at(name); member.isSet() {
			set = append(set, member)
		}
	}
	return set
}

func (v value) hasChanged() bool {
	return v.isUpdate && v.length()+v.old().length() > 0 && !reflect.DeepEqual(v.raw, v.stored)
}

// shown returns what an error quotes. A list or a map may be large, or hold a secret.
func (v value) shown() any {
	switch v.raw.(type) {
	case nil, []any, map[string]any:
		return field.OmitValueType{}
	}
	return v.raw
}

func (v value) invalidIf(isWrong bool, why string) {
	if isWrong {
		v.add(field.Invalid(v.path, v.shown(), why))
	}
}

func (v value) forbiddenIf(isWrong bool, why string) {
	if isWrong {
		v.add(field.Forbidden(v.path, why))
	}
}

func (v value) missingIf(isWrong bool, why string) {
	if isWrong {
		v.add(field.Required(v.path, why))
	}
}

// format returns what is wrong with a text.
type format func(string) []string

func (v value) match(formats ...format) {
	for i := 0; v.isSet() && i < len(formats); i++ {
		for _, why := range formats[i](v.text()) {
			v.invalidIf(true, why)
		}
	}
}

// require refuses an empty value, and otherwise matches it.
func (v value) require(formats ...format) {
	v.missingIf(v.isEmpty(), "")
	if !v.isEmpty() {
		v.match(formats...)
	}
}

func (v value) oneOf(allowed ...string) {
	if v.isSet() && !v.is(allowed...) {
		v.add(field.NotSupported(v.path, v.raw, allowed))
	}
}

func (v value) requireOneOf(allowed ...string) {
	v.require()
	if !v.isEmpty() {
		v.oneOf(allowed...)
	}
}

func (v value) atLeast(least int64) {
	if v.isSet() && v.number() < least {
		v.invalidIf(true, fmt.Sprint("must be greater than or equal to ", least))
	}
}

func (v value) between(least, most int64) {
	if v.isSet() && (v.number() < least || v.number() > most) {
		v.invalidIf(true, fmt.Sprintf("must be between %d and %d, inclusive", least, most))
	}
}

func (v value) maxBytes(most int) { v.limitSize(v.length(), most) }

func (v value) limitSize(size, most int) {
	if size > most {
		v.add(field.TooLong(v.path, "", most))
	}
}

func (v value) maxItems(most int) {
	if v.length() > most {
		v.add(field.TooMany(v.path, v.length(), most))
	}
}

const immutableText = "field is immutable"

func (v value) immutable() { v.invalidIf(v.hasChanged(), immutableText) }

func (v value) immutableMembers(names ...string) {
	for _, name := range names {
		v.at(name).immutable()
	}
}

// frozenMembers is immutableMembers for the kinds that report a change as forbidden.
func (v value) frozenMembers(names ...string) {
	for _, name := range names {
		v.at(name).forbiddenIf(v.at(name).hasChanged(), immutableText)
	}
}

// unique refuses each value that repeats an earlier one. With members, only those are compared.
func unique(all []value, members ...string) {
	seen := map[string]bool{}
	for _, v := range all {
		identity := v.raw
		if len(members) > 0 {
			chosen := map[string]any{}
			for _, name := range members {
				chosen[name] = v.at(name).raw
			}
			identity = chosen
		}

		key := fmt.Sprint(identity)
		if seen[key] && v.isSet() {
			v.add(field.Duplicate(v.path, identity))
		}
		seen[key] = true
	}
}

// without returns an object that lacks some members, both before and after the update.
func (v value) without(names ...string) value {
	members, _ := v.raw.(map[string]any)
	stored, _ := v.stored.(map[string]any)
	v.raw = kube.Without(&kube.Object{Object: members}, names...)
	v.stored = kube.Without(&kube.Object{Object: stored}, names...)
	return v
}
