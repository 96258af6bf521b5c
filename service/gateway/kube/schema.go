package kube

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

// decoding is the state of one call of Decode.
type decoding struct {
	apiVersion string
	faults     *manifest.Faults
	// Paths whose values were dropped, so that further faults there would only follow from that.
	undecoded map[string]bool
}

// field is a place in the manifest that is being validated.
type field struct {
	*decoding
	path string
}

func (f field) child(name string) field {
	if f.path != "" {
		name = f.path + "." + name
	}
	return field{f.decoding, name}
}

func (f field) element(i int) field { return field{f.decoding, indexPath(f.path, i)} }

func indexPath(path string, i int) string { return path + "[" + strconv.Itoa(i) + "]" }

func (f field) decodeStrictly(data []byte, into any) {
	for _, fault := range manifest.Decode(data, into) {
		f.faults.Add(fault.Path, fault.Reason)
		f.markUndecoded(fault.Path)
	}
}

func (d *decoding) markUndecoded(path string) {
	if d.undecoded == nil {
		d.undecoded = map[string]bool{}
	}
	d.undecoded[path] = true
}

func (f field) refuse(format string, args ...any) {
	for path := f.path; path != ""; path = path[:max(strings.LastIndexAny(path, ".["), 0)] {
		if f.undecoded[path] {
			return
		}
	}
	f.faults.Addf(f.path, format, args...)
}

// check refuses the field unless reason is empty.
func (f field) check(reason string) {
	if reason != "" {
		f.refuse("%s", reason)
	}
}

// require refuses the child called name if it is not present.
func (f field) require(name string, present bool) {
	if !present {
		f.child(name).refuse("is required")
	}
}

// requireExactlyIf checks a member of a union, which is present if and only if the union has the given type.
func (f field) requireExactlyIf(name string, present bool, unionType, memberType string) {
	if wanted := unionType == memberType; wanted && !present {
		f.child(name).refuse("is required for type %s", memberType)
	} else if !wanted && present {
		f.child(name).refuse("is allowed only for type %s", memberType)
	}
}

func (f field) checkCount(n, least, most int) {
	if n < least {
		f.refuse("must have at least %d elements", least)
	} else if n > most {
		f.refuse("has %d elements; must have at most %d", n, most)
	}
}

func (f field) checkRange(n, least, most int32) {
	if n < least || n > most {
		f.refuse("is %d; must be between %d and %d", n, least, most)
	}
}

// validator is a part of a manifest. Its method sets the defaults and records the faults.
type validator[T any] interface {
	*T
	validate(f field)
}

func validateList[T any, P validator[T]](f field, list []T, least, most int) {
	f.checkCount(len(list), least, most)
	for i := range list {
		P(&list[i]).validate(f.element(i))
	}
}

func validateOptional[T any, P validator[T]](f field, name string, part *T) {
	if part != nil {
		P(part).validate(f.child(name))
	}
}

// requireDistinct refuses elements with the key of an earlier one. The zero key means that the element has none.
func requireDistinct[T any, K comparable](f field, list []T, what string, key func(T) K) {
	if len(list) < 2 {
		return
	}

	first := map[K]int{}
	for i, element := range list {
		k := key(element)
		if earlier, seen := first[k]; seen {
			f.element(i).refuse("has the same %s as element %d", what, earlier)
		} else if k != *new(K) {
			first[k] = i
		}
	}
}

// validateSet checks a list of distinct values. A null element is decoded as the zero value.
func validateSet[T comparable](f field, list []T, most int) {
	requireElements(f, list, 0, most)
	requireDistinct(f, list, "value", func(v T) T { return v })
}

func requireElements[T comparable](f field, list []T, least, most int) {
	f.checkCount(len(list), least, most)
	for i, v := range list {
		if v == *new(T) {
			f.element(i).refuse("must not be empty")
		}
	}
}

func requireOneOf[S ~string](f field, value S, allowed ...string) {
	if !slices.Contains(allowed, string(value)) {
		f.refuse("is %q; must be one of %s", value, strings.Join(allowed, ", "))
	}
}

// defaultEnum sets an absent value to the first of those allowed, and checks any other.
func defaultEnum(f field, value *nonEmpty, allowed ...string) {
	if *value == "" {
		*value = nonEmpty(allowed[0])
	}
	requireOneOf(f, *value, allowed...)
}

func defaultPointer[T any](p **T, value T) {
	if *p == nil {
		*p = &value
	}
}

func validateLabels(f field, labels map[string]string) {
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		f.child(key).check(manifest.LabelKey(key))
		f.child(key).check(manifest.LabelValue(labels[key]))
	}
}

func validateOptions(f field, options map[string]string) {
	f.checkCount(len(options), 0, 16)
	for _, key := range slices.Sorted(maps.Keys(options)) {
		f.child(key).check(checkLength(options[key], 0, 4096))
	}
}

// The scalar types check themselves while they are decoded. Except for a group, the zero value therefore means absent.
type (
	nonEmpty        string
	groupName       string
	kindName        string
	objectName      string
	namespaceName   string
	sectionName     string
	hostname        string // may begin with "*."
	preciseHostname string
	headerName      string
	portNumber      uint16
	duration        time.Duration
)

func (s *nonEmpty) UnmarshalJSON(data []byte) error {
	return decodeString(data, s, func(s string) string { return checkLength(s, 1, 4096) })
}

func (s *groupName) UnmarshalJSON(data []byte) error {
	return decodeString(data, s, func(s string) string {
		if s == "" {
			return ""
		}
		return manifest.DNSSubdomain(s)
	})
}

func (s *kindName) UnmarshalJSON(data []byte) error {
	return decodeString(data, s, func(s string) string {
		return checkPattern(s, kindPattern, "a kind of at most 63 letters, digits and '-', such as Service")
	})
}

func (s *objectName) UnmarshalJSON(data []byte) error {
	return decodeString(data, s, func(s string) string { return checkLength(s, 1, 253) })
}

func (s *namespaceName) UnmarshalJSON(data []byte) error {
	return decodeString(data, s, manifest.DNSLabel)
}

func (s *sectionName) UnmarshalJSON(data []byte) error {
	return decodeString(data, s, manifest.DNSSubdomain)
}

func (s *hostname) UnmarshalJSON(data []byte) error { return decodeString(data, s, checkHostname) }

func (s *preciseHostname) UnmarshalJSON(data []byte) error {
	return decodeString(data, s, manifest.DNSSubdomain)
}

func (s *headerName) UnmarshalJSON(data []byte) error { return decodeString(data, s, checkToken) }

func (p *portNumber) UnmarshalJSON(data []byte) error {
	n, err := strconv.ParseUint(string(data), 10, 16)
	if (err != nil || n == 0) && string(data) != "null" {
		return errors.New("must be a port between 1 and 65535")
	}
	*p = portNumber(n)
	return nil
}

func (d *duration) UnmarshalJSON(data []byte) error {
	var text string
	err := decodeString(data, &text, func(s string) string {
		return checkPattern(s, durationPattern, "a duration in h, m, s and ms without fractions, such as 1m30s")
	})
	parsed, _ := time.ParseDuration(text) // the pattern leaves no room for an overflow
	*d = duration(parsed)
	return err
}

func decodeString[S ~string](data []byte, into *S, rule func(string) string) error {
	var s string
	switch {
	case string(data) == "null":
		return nil
	case len(data) < 2 || data[0] != '"':
		return errors.New("must be a string")
	case bytes.IndexByte(data, '\\') < 0 && utf8.Valid(data):
		s = string(data[1 : len(data)-1])
	default:
		if err := json.Unmarshal(data, &s); err != nil {
			return err
		}
	}

	if reason := rule(s); reason != "" {
		return errors.New(reason)
	}

	*into = S(s)
	return nil
}

var (
	kindPattern         = regexp.MustCompile(`^[a-zA-Z]([-a-zA-Z0-9]{0,61}[a-zA-Z0-9])?$`)
	durationPattern     = regexp.MustCompile(`^(\d{1,5}(h|ms|m|s)){1,4}$`)
	pathPattern         = regexp.MustCompile(`^([\w/.~!$&'()*+,;=:@-]|%[[:xdigit:]]{2})*$`)
	prefixedNamePattern = regexp.MustCompile(`^[\w/.~%!$&'()*+,;=:-]+$`)
)

func checkPattern(s string, pattern *regexp.Regexp, what string) string {
	if !pattern.MatchString(s) {
		return "must be " + what
	}
	return ""
}

func checkLength(s string, least, most int) string {
	if n := utf8.RuneCountInString(s); n < least {
		return "must not be empty"
	} else if n > most {
		return fmt.Sprintf("must be no more than %d characters", most)
	}
	return ""
}

func checkHostname(s string) string {
	if len(s) > 253 {
		return "must be no more than 253 characters"
	}
	return manifest.DNSSubdomain(strings.TrimPrefix(s, "*."))
}

// checkToken checks the name of a header, query parameter or cookie (RFC 9110, section 5.6.2).
func checkToken(s string) string {
	if strings.ContainsFunc(s, func(r rune) bool {
		return r <= ' ' || r > '~' || strings.ContainsRune(`"(),/:;<=>?@[\]{}`, r)
	}) {
		return "must consist of letters, digits and !#$%&'*+-.^_`|~"
	}
	return checkLength(s, 1, 256)
}

func checkHeaderValue(s string) string {
	if strings.ContainsFunc(s, func(r rune) bool { return r < ' ' && r != '\t' || r == 0x7f }) {
		return "must not contain control characters"
	}
	return ""
}

// checkPrefixedName checks the name of a controller or an extension.
func checkPrefixedName(s string) string {
	domain, path, _ := strings.Cut(s, "/")
	if len(s) > 253 || manifest.DNSSubdomain(domain) != "" || !prefixedNamePattern.MatchString(path) {
		return "must be a domain and a path of at most 253 characters, such as example.com/gateway"
	}
	return ""
}

// checkPath checks an absolute path that has only one reading.
func checkPath(path string) string {
	if !strings.HasPrefix(path, "/") {
		return `must begin with "/"`
	}

	for _, part := range []string{"//", "/./", "/../", "%2f", "%2F"} {
		if strings.Contains(path, part) {
			return fmt.Sprintf("must not contain %q", part)
		}
	}

	if strings.HasSuffix(path, "/.") || strings.HasSuffix(path, "/..") {
		return `must not end with "/." or "/.."`
	}

	return checkServablePath(path)
}

func checkPathCharacters(path string) string {
	return checkPattern(path, pathPattern, "made of the characters of a URL's path, with any others percent-encoded")
}
