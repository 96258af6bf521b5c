package clusterparts

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

const discoveryV1 = "discovery.k8s.io/v1"

// decodeObject decodes a manifest in three stages: JSON structure, conversion of values, and validation. It omits
// faults that merely follow from a fault of an earlier stage.
func decodeObject[V Keyed](
	data []byte, k kubeObject[V], apiVersion, kind string, rules func(*V, *manifest.Faults, sourcePaths),
) (V, error) {
	shape := append(manifest.Decode(data, k), k.Check(apiVersion, kind)...)
	var values, found manifest.Faults
	v := k.toValue(&values)
	rules(&v, &found, k.manifestPaths())
	return v, joinStages(shape, values, found, objectName(kind, v.Key()))
}

// joinStages returns the error for the faults of decodeObject's three stages.
func joinStages(shape, values, found manifest.Faults, object string) error {
	all := slices.Clip(shape)
	for _, f := range values {
		if !coversPath(shape, f.Path) {
			all = append(all, f)
		}
	}

	reported := slices.Clip(all)
	for _, f := range found {
		if !coversPath(shape, f.Path) && !slices.ContainsFunc(reported, func(t manifest.Fault) bool {
			return t.Path == f.Path
		}) {
			all = append(all, f)
		}
	}

	return joinFieldErrors(all, object)
}

type kubeObject[V any] interface {
	Check(apiVersion, kind string) []manifest.Fault
	toValue(f *manifest.Faults) V
	manifestPaths() sourcePaths
}

// namespaceOrDefault returns the object's namespace, or "default" if it has none.
func namespaceOrDefault(m *manifest.Meta) string {
	if m.Namespace == "" {
		return "default"
	}
	return m.Namespace
}

// coversPath reports whether one of the faults is at path or at a field that contains path.
func coversPath(f manifest.Faults, path string) bool {
	return slices.ContainsFunc(f, func(o manifest.Fault) bool {
		rest, in := strings.CutPrefix(path, o.Path)
		return in && (o.Path == "" || rest == "" || rest[0] == '.' || rest[0] == '[')
	})
}

// sourcePaths holds the manifest paths of a list's elements, for lists whose indexes change during conversion.
type sourcePaths []string

func (p sourcePaths) manifestPaths() sourcePaths { return p }

func (p sourcePaths) pathAt(i int, format string) string {
	if i < len(p) {
		return p[i]
	}
	return fmt.Sprintf(format, i)
}

// decodeAddr parses an address. Like Kubernetes 1.37, it rejects leading zeros, IPv4-mapped IPv6 addresses and zones.
func decodeAddr(f *manifest.Faults, path, s string) netip.Addr {
	a, err := netip.ParseAddr(s)
	if err != nil || a.Zone() != "" || a.Is4In6() {
		f.Addf(path, "%q is not an IP address such as 10.9.8.7 or 2001:db8::1", s)
		return netip.Addr{}
	}
	return a
}

func decodeAddrs(f *manifest.Faults, path string, ss []string) []netip.Addr {
	var as []netip.Addr
	for i, s := range ss {
		as = append(as, decodeAddr(f, fmt.Sprintf("%s[%d]", path, i), s))
	}
	return as
}

func decodePrefix(f *manifest.Faults, path, s string) netip.Prefix {
	p, err := netip.ParsePrefix(strings.TrimSpace(s))
	if err != nil {
		f.Addf(path, "%q is not a CIDR prefix such as 10.9.8.0/24 or 2001:db8::/64", s)
	}
	return p
}

// decodeOptional returns the value of a field that may be absent but not empty.
func decodeOptional(f *manifest.Faults, path string, s *string) string {
	if s != nil && *s == "" {
		f.Add(path, "must not be empty: omit it instead")
	}
	return valueOrZero(s)
}

// decodePort converts a port number. It returns 0 if the number is out of range.
func decodePort(f *manifest.Faults, path string, n int32) uint16 {
	if n < 1 || n > 65535 {
		f.Addf(path, "%d must be between 1 and 65535", n)
		return 0
	}
	return uint16(n)
}

func addrStrings(as []netip.Addr) []string {
	var ss []string
	for _, a := range as {
		ss = append(ss, a.String())
	}
	return ss
}

func nilIfEmpty[M ~map[string]string](m M) M {
	if len(m) == 0 {
		return nil
	}
	return m
}

// valueOrZero returns *p, or the zero value if p is nil.
func valueOrZero[T any](p *T) (v T) {
	if p != nil {
		v = *p
	}
	return v
}

// pointerOrNil returns a pointer to v, or nil if v is the zero value.
func pointerOrNil[T comparable](v T) *T {
	if v == *new(T) {
		return nil
	}
	return &v
}
