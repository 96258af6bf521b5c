package builtin

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	metavalidation "k8s.io/apimachinery/pkg/apis/meta/v1/validation"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// rule checks a normalized object. old is nil for a creation. Paths have dots, and "*" for each item of a list; several
// are separated by spaces.
type rule func(old, o *kube.Object) field.ErrorList

func allOf(rules ...rule) rule {
	return func(old, o *kube.Object) (errs field.ErrorList) {
		for _, check := range rules {
			errs = append(errs, check(old, o)...)
		}
		return errs
	}
}

// validate lets an update keep the faults that its object has. A row from Go knows nothing of these rules, and can
// still be scaled.
func (check rule) validate(_ context.Context, c *kube.Change) field.ErrorList {
	errs := check(c.Old, c.New)
	if len(errs) == 0 || c.Old == nil {
		return errs
	}
	known := map[string]bool{}
	for _, err := range check(c.Old, c.Old) {
		known[err.Error()] = true
	}
	return slices.DeleteFunc(errs, func(err *field.Error) bool { return known[err.Error()] })
}

func valueAt(o *kube.Object, path string) any { return kube.Field[any](o, strings.Split(path, ".")...) }

func isEmpty(value any) bool {
	switch v := value.(type) {
	case []any:
		return len(v) == 0
	case map[string]any:
		return len(v) == 0
	}
	return value == nil || value == ""
}

func typedValue[T any](value any) *T {
	members, _ := value.(map[string]any)
	return kube.As[T](&kube.Object{Object: members})
}

type valueCheck func(at *field.Path, value any) field.ErrorList

// atEach also checks what is missing, as nil.
func atEach(paths string, check valueCheck) rule {
	return func(_, o *kube.Object) (errs field.ErrorList) {
		for path := range strings.FieldsSeq(paths) {
			errs = append(errs, check.descend(nil, o.Object, path)...)
		}
		return errs
	}
}

func (check valueCheck) descend(at *field.Path, value any, path string) (errs field.ErrorList) {
	step, rest, _ := strings.Cut(path, ".")
	if step == "" {
		return check(at, value)
	}
	if members, _ := value.(map[string]any); step != "*" {
		return check.descend(at.Child(step), members[step], rest)
	}

	items, _ := value.([]any)
	for i, item := range items {
		errs = append(errs, check.descend(at.Index(i), item, rest)...)
	}

	return errs
}

func required(paths string) rule {
	return atEach(paths, func(at *field.Path, value any) (errs field.ErrorList) {
		if isEmpty(value) {
			errs = append(errs, field.Required(at, ""))
		}
		return errs
	})
}

func oneOf(paths string, values ...string) rule {
	return atEach(paths, func(at *field.Path, value any) (errs field.ErrorList) {
		if text, isSet := value.(string); isSet && !slices.Contains(values, text) {
			errs = append(errs, field.NotSupported(at, text, values))
		}
		return errs
	})
}

// satisfies checks the values that are there.
func satisfies[T any](paths string, complain func(T) []string) rule {
	return atEach(paths, func(at *field.Path, value any) (errs field.ErrorList) {
		if typed, isSet := value.(T); isSet && !isEmpty(value) {
			for _, complaint := range complain(typed) {
				errs = append(errs, field.Invalid(at, value, complaint))
			}
		}
		return errs
	})
}

func unless(isGood bool, format string, args ...any) []string {
	if isGood {
		return nil
	}
	return []string{fmt.Sprintf(format, args...)}
}

func atLeast(paths string, least int64) rule {
	return satisfies(paths, func(n int64) []string {
		return unless(n >= least, "must be greater than or equal to %d", least)
	})
}

func fromOneTo(paths string, most int64) rule {
	return satisfies(paths, func(n int64) []string {
		return unless(n >= 1 && n <= most, "must be between 1 and %d, inclusive", most)
	})
}

// unique is for texts, of which no two at any of the paths are the same.
func unique(paths string) rule {
	return func(old, o *kube.Object) field.ErrorList {
		seen := map[any]int{}
		return atEach(paths, func(at *field.Path, value any) (errs field.ErrorList) {
			seen[value]++
			if seen[value] > 1 && !isEmpty(value) {
				errs = append(errs, field.Duplicate(at, value))
			}
			return errs
		})(old, o)
	}
}

func labelSelector(paths string) rule {
	return atEach(paths, func(at *field.Path, value any) field.ErrorList {
		return metavalidation.ValidateLabelSelector(typedValue[metav1.LabelSelector](value),
			metavalidation.LabelSelectorValidationOptions{}, at)
	})
}

// immutable does not quote the value, which may be a secret. Its paths have no "*".
func immutable(paths string) rule {
	return func(old, o *kube.Object) (errs field.ErrorList) {
		for path := range strings.FieldsSeq(paths) {
			if old != nil && !isSameValue(valueAt(old, path), valueAt(o, path)) {
				errs = append(errs, field.Invalid(field.NewPath(path), field.OmitValueType{}, "field is immutable"))
			}
		}
		return errs
	}
}

func isSameValue(a, b any) bool { return isEmpty(a) && isEmpty(b) || reflect.DeepEqual(a, b) }

// immutableOnceSet is for one path.
func immutableOnceSet(path string) rule {
	return when(func(old, _ *kube.Object) bool { return !isEmpty(valueAt(old, path)) }, immutable(path))
}

type condition func(old, o *kube.Object) bool

func is(path string, value any) condition {
	return func(_, o *kube.Object) bool { return valueAt(o, path) == value }
}

func was(path string, value any) condition {
	return func(old, _ *kube.Object) bool { return valueAt(old, path) == value }
}

func when(holds condition, rules ...rule) rule {
	return func(old, o *kube.Object) field.ErrorList {
		if !holds(old, o) {
			return nil
		}
		return allOf(rules...)(old, o)
	}
}
