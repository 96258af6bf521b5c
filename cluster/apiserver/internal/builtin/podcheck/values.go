package podcheck

import (
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"

	"k8s.io/apimachinery/pkg/api/validate/content"
	apivalidation "k8s.io/apimachinery/pkg/api/validation"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	metavalidation "k8s.io/apimachinery/pkg/apis/meta/v1/validation"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/apimachinery/pkg/util/validation/field"
)

var (
	dnsLabel  = validation.IsDNS1123Label
	subdomain = validation.IsDNS1123Subdomain
	labelKey  = content.IsLabelKey
)

func valueOf[T any](p *T) (value T) {
	if p != nil {
		value = *p
	}
	return value
}

func ifSet[T any](at place, value *T, check func(place, *T)) {
	if value != nil {
		check(at, value)
	}
}

func each[T any](at place, items []T, check func(place, *T)) {
	for i := range items {
		check(at.item(i), &items[i])
	}
}

func eachMatches(at place, texts []string, complain format) {
	for i, text := range texts {
		at.item(i).matches(text, complain)
	}
}

func oneOf[T ~string](at place, value T, supported ...T) {
	if !slices.Contains(supported, value) {
		at.add(field.NotSupported(at.path(), string(value), supported))
	}
}

func oneOfIfSet[T ~string](at place, value *T, supported ...T) {
	if value != nil {
		oneOf(at, *value, supported...)
	}
}

func requireOneOf[T ~string](at place, value T, supported ...T) {
	at.requireIf(value == "", "")
	if value != "" {
		oneOf(at, value, supported...)
	}
}

// invalidUnlessOneOf is for the enumerations whose cause is not NotSupported.
func invalidUnlessOneOf[T ~string](at place, value T, supported ...T) {
	if !slices.Contains(supported, value) {
		at.invalid(string(value), fmt.Sprintf("must be one of %q", supported))
	}
}

type integer interface{ ~int32 | ~int64 }

func atLeast[T integer](at place, n, least T) {
	if n < least {
		at.invalid(n, fmt.Sprintf("must be greater than or equal to %d", least))
	}
}

func atLeastIfSet[T integer](at place, n *T, least T) {
	if n != nil {
		atLeast(at, *n, least)
	}
}

func notAbove(at place, n, most int32, nameOfMost string) {
	if n > most {
		at.invalid(n, "cannot be greater than "+nameOfMost)
	}
}

func between[T integer](at place, n, least, most T) {
	if n < least || n > most {
		at.invalid(n, validation.InclusiveRangeError(int(least), int(most)))
	}
}

func countTrue(conditions ...bool) (count int) {
	for _, holds := range conditions {
		if holds {
			count++
		}
	}
	return count
}

// names is a set.
type names map[string]bool

// repeats adds a name, and reports whether the name was there.
func (seen names) repeats(name string) bool {
	was := seen[name]
	seen[name] = true
	return was
}

func (seen names) addUnique(at place, name string) {
	if seen.repeats(name) {
		at.add(field.Duplicate(at.path(), name))
	}
}

func (seen names) mustHave(at place, name string) {
	if !seen[name] {
		at.add(field.NotFound(at.path(), name))
	}
}

// union checks a struct of which only one member may be set.
type union struct {
	at    place
	what  string
	isSet bool
}

func member[T any](u *union, name string, value *T, check func(place, *T)) {
	switch {
	case value == nil:
	case u.isSet:
		u.at.in(name).forbidIf(true, "may not specify more than 1 "+u.what)
	default:
		u.isSet = true
		check(u.at.in(name), value)
	}
}

func complainIf(isWrong bool, complaint string) []string {
	if isWrong {
		return []string{complaint}
	}
	return nil
}

func noBacksteps(file string) []string {
	return complainIf(strings.Contains("/"+file+"/", "/../"), "must not contain '..'")
}

func descendingPath(file string) []string {
	return append(complainIf(path.IsAbs(file), "must be a relative path"), noBacksteps(file)...)
}

// projectedPath is that of a file in a volume, where the names that begin with two dots serve for atomic updates.
func projectedPath(file string) []string {
	isReserved := strings.HasPrefix(file, "..") && !strings.HasPrefix(file, "../")
	return append(descendingPath(file), complainIf(isReserved, "must not start with '..'")...)
}

func unpadded(text string) []string {
	return complainIf(text != strings.TrimSpace(text), "must not have leading or trailing whitespace")
}

func checkAddress(at place, text string) {
	at.add(validation.IsValidIPForLegacyField(at.path(), text, true, nil)...)
}

func checkSelector(at place, selector *metav1.LabelSelector) {
	if selector != nil {
		strict := metavalidation.LabelSelectorValidationOptions{}
		at.add(metavalidation.ValidateLabelSelector(selector, strict, at.path())...)
	}
}

func checkLabels(at place, all map[string]string) {
	for key, value := range all {
		at.matches(key, labelKey)
		at.matches(value, content.IsLabelValue)
	}
}

func checkTemplateMeta(at place, meta *metav1.ObjectMeta) {
	checkLabels(at.in("labels"), meta.Labels)
	at.add(apivalidation.ValidateAnnotations(meta.Annotations, at.in("annotations").path())...)
}

// checkCount checks a number of pods or a percentage.
func checkCount(at place, count *intstr.IntOrString) {
	if count.Type == intstr.String {
		at.matches(count.StrVal, validation.IsValidPercent)
	} else {
		atLeast(at, count.IntVal, 0)
	}
}

// checkShare is checkCount for a part of the pods.
func checkShare(at place, count *intstr.IntOrString) {
	checkCount(at, count)
	if count.Type == intstr.String && numberOf(count) > 100 {
		at.invalid(count.StrVal, "must not be greater than 100%")
	}
}

// numberOf returns a count without its percent sign, or 0 if the count is malformed or nil.
func numberOf(count *intstr.IntOrString) int {
	if count == nil {
		return 0
	}
	n, _ := strconv.Atoi(strings.TrimSuffix(count.String(), "%"))
	return n
}
