package routespec

import (
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/regexpsize"
)

// Dataplane reports the values that the gateway refuses although Kubernetes accepts them. Each method returns the
// reason for a refusal, or "".
type Dataplane interface {
	CheckPath(PathCondition) string
	CheckChangeableHeader(HeaderName) string
	CheckMatchableHeader(HeaderName) string
	CheckOrigin(string) string
}

// PathCondition is a condition on the path of a request, as the gateway takes it. At most one field is set.
type PathCondition struct{ Path, Prefix, Regexp string }

// decoding is the state of the decoding of one manifest.
type decoding struct {
	dataplane  Dataplane
	apiVersion string
	faults     *manifest.Faults
	// Paths whose values were dropped, so that further faults there would only follow from that.
	undecoded map[string]bool

	expressions regexpsize.Budget
}

// Field is a place in the manifest that is being validated.
type Field struct {
	*decoding
	path string
}

// NewRoot returns the field that stands for a whole manifest. The faults of the manifest are added to faults.
func NewRoot(apiVersion string, faults *manifest.Faults, dataplane Dataplane) Field {
	return Field{decoding: &decoding{dataplane: dataplane, apiVersion: apiVersion, faults: faults}}
}

// Spec is the spec of one of the [Kinds].
type Spec interface{ validate(f Field) }

// Validate sets the defaults of the spec at f, and records its faults.
func (f Field) Validate(spec Spec) { spec.validate(f) }

// Child returns the member of f that is called name.
func (f Field) Child(name string) Field {
	if f.path != "" {
		name = f.path + "." + name
	}
	return Field{f.decoding, name}
}

func (f Field) element(i int) Field { return Field{f.decoding, IndexPath(f.path, i)} }

// IndexPath returns the path of element i of the list at path.
func IndexPath(path string, i int) string { return path + "[" + strconv.Itoa(i) + "]" }

// DecodeStrictly decodes the manifest at f, and records each value that cannot be decoded.
func (f Field) DecodeStrictly(data []byte, into any) {
	for _, fault := range manifest.Decode(data, into) {
		f.faults.AddAt(fault.Path, fault)
		f.MarkUndecoded(fault.Path)
	}
}

// MarkUndecoded suppresses further faults at path and below it.
func (d *decoding) MarkUndecoded(path string) {
	if d.undecoded == nil {
		d.undecoded = map[string]bool{}
	}
	d.undecoded[path] = true
}

// Refuse records a fault at f, unless the fault only follows from a value that could not be decoded.
func (f Field) Refuse(format string, args ...any) {
	for path := f.path; path != ""; path = path[:max(strings.LastIndexAny(path, ".["), 0)] {
		if f.undecoded[path] {
			return
		}
	}
	f.faults.Addf(f.path, format, args...)
}

// Check refuses the field unless reason is empty.
func (f Field) Check(reason string) {
	if reason != "" {
		f.Refuse("%s", reason)
	}
}

// Require refuses the child called name if it is not present.
func (f Field) Require(name string, present bool) {
	if !present {
		f.Child(name).Refuse("is required")
	}
}

// requireExactlyIf checks a member of a union, which is present if and only if the union has the given type.
func (f Field) requireExactlyIf(name string, present bool, unionType, memberType string) {
	if wanted := unionType == memberType; wanted && !present {
		f.Child(name).Refuse("is required for type %s", memberType)
	} else if !wanted && present {
		f.Child(name).Refuse("is allowed only for type %s", memberType)
	}
}

func (f Field) checkCount(n, least, most int) {
	if n < least {
		f.Refuse("must have at least %d elements", least)
	} else if n > most {
		f.Refuse("has %d elements; must have at most %d", n, most)
	}
}

func (f Field) checkRange(n, least, most int32) {
	if n < least || n > most {
		f.Refuse("is %d; must be between %d and %d", n, least, most)
	}
}

// validator is a part of a manifest. Its method sets the defaults and records the faults.
type validator[T any] interface {
	*T
	validate(f Field)
}

func validateList[T any, P validator[T]](f Field, list []T, least, most int) {
	f.checkCount(len(list), least, most)
	for i := range list {
		P(&list[i]).validate(f.element(i))
	}
}

func validateOptional[T any, P validator[T]](f Field, name string, part *T) {
	if part != nil {
		P(part).validate(f.Child(name))
	}
}

// requireDistinct refuses elements with the key of an earlier one. The zero key means that the element has none.
func requireDistinct[T any, K comparable](f Field, list []T, what string, key func(T) K) {
	if len(list) < 2 {
		return
	}

	first := map[K]int{}
	for i, element := range list {
		k := key(element)
		if earlier, seen := first[k]; seen {
			f.element(i).Refuse("has the same %s as element %d", what, earlier)
		} else if k != *new(K) {
			first[k] = i
		}
	}
}

// validateSet checks a list of distinct values. A null element is decoded as the zero value.
func validateSet[T comparable](f Field, list []T, most int) {
	requireElements(f, list, 0, most)
	requireDistinct(f, list, "value", func(v T) T { return v })
}

func requireElements[T comparable](f Field, list []T, least, most int) {
	f.checkCount(len(list), least, most)
	for i, v := range list {
		if v == *new(T) {
			f.element(i).Refuse("must not be empty")
		}
	}
}

// RequireOneOf refuses f unless its value is among the allowed values.
func RequireOneOf[S ~string](f Field, value S, allowed ...string) {
	if !slices.Contains(allowed, string(value)) {
		f.Refuse("is %q; must be one of %s", value, strings.Join(allowed, ", "))
	}
}

// defaultEnum sets an absent value to the first of those allowed, and checks any other.
func defaultEnum(f Field, value *NonEmpty, allowed ...string) {
	if *value == "" {
		*value = NonEmpty(allowed[0])
	}
	RequireOneOf(f, *value, allowed...)
}

func defaultPointer[T any](p **T, value T) {
	if *p == nil {
		*p = &value
	}
}

// ValidateLabels checks the keys and values of the labels at f.
func ValidateLabels(f Field, labels map[string]string) {
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		f.Child(key).Check(manifest.LabelKey(key))
		f.Child(key).Check(manifest.LabelValue(labels[key]))
	}
}

func validateOptions(f Field, options map[string]string) {
	f.checkCount(len(options), 0, 16)
	for _, key := range slices.Sorted(maps.Keys(options)) {
		f.Child(key).Check(checkLength(options[key], 0, 4096))
	}
}
