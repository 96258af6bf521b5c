package netpolicy

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/validation"
)

// validator adds phases to validation.FieldErrors: once a phase has rejected a field, later phases stay silent about
// it.
type validator struct {
	validation.FieldErrors
	legacy  bool // parse CIDRs as DecodeOld describes
	earlier int  // how many of Faults are from earlier phases
}

func newValidator(object string, faults ...manifest.Fault) *validator {
	return &validator{FieldErrors: validation.FieldErrors{Object: object, Faults: faults}}
}

// endPhase suppresses further faults in the fields rejected so far.
func (f *validator) endPhase() { f.earlier = len(f.Faults) }

func (f *validator) addFault(path, format string, args ...any) {
	f.addFaultAs(manifest.Invalid, path, format, args...)
}

func (f *validator) addFaultAs(code manifest.Code, path, format string, args ...any) {
	if !slices.ContainsFunc(f.Faults[:f.earlier], func(o manifest.Fault) bool { return isWithinPath(path, o.Path) }) {
		f.AddAs(code, path, format, args...)
	}
}

// isUnreadable reports whether an earlier phase rejected the value at path or a part of it, so that the decoded value
// is unreliable.
func (f *validator) isUnreadable(path string) bool {
	return slices.ContainsFunc(f.Faults[:f.earlier], func(o manifest.Fault) bool { return isWithinPath(o.Path, path) })
}

// isWithinPath reports whether path is whole or lies below it.
func isWithinPath(path, whole string) bool {
	rest, in := strings.CutPrefix(path, whole)
	return in && (whole == "" || rest == "" || rest[0] == '.' || rest[0] == '[')
}

func (f *validator) validateMetadata(name string, labels, annotations clusterparts.Labels) {
	if why := manifest.DNSSubdomain(name); why != "" {
		f.addFault("metadata.name", "%q: %s", name, why)
	}
	if why := (interface{ Faults() []manifest.Fault })(nil); errors.As(labels.Validate(), &why) {
		for _, x := range why.Faults() {
			f.addFault("metadata.labels", "%s", x.Reason)
		}
	}

	for _, k := range slices.Sorted(maps.Keys(annotations)) {
		if why := manifest.LabelKey(strings.ToLower(k)); why != "" {
			f.addFault("metadata.annotations", "key %q: %s", k, why)
		}
		if k == AnnotationLimits {
			f.addFault(limitsPath, "must not be set directly: use the Limit field of the rules")
		}
		if k == annotationUndecodable {
			f.addFault("metadata.annotations", "the stored policy does not decode: %s", annotations[k])
		}
	}
}

// requireOneOf checks that exactly one of fields is set at path. An unreadable field counts as set.
func (f *validator) requireOneOf(path string, fields []string, has []bool) {
	n := 0
	for i, name := range fields {
		if has[i] || f.isUnreadable(path+"."+name) {
			n++
		}
	}
	if n != 1 {
		f.addFault(path, "needs exactly one of %s", strings.Join(fields, ", "))
	}
}

// checkListLength checks that the list at path has between least and 25 items.
func (f *validator) checkListLength(path string, least, n int) {
	if n < least || n > 25 {
		f.addFault(path, "%d items, must be from %d to 25", n, least)
	}
}

func checkCIDR(f *validator, path string, p netip.Prefix) bool {
	switch {
	case !p.IsValid():
		f.addFault(path, "not an address with a prefix length, such as 10.0.0.0/8 or 2001:db8::/64")
	case p.Addr().Is4In6():
		f.addFault(path, "%s is an IPv4 address inside IPv6", p)
	case p != p.Masked():
		f.addFault(path, "%s has bits after the prefix length; %s is meant", p, p.Masked())
	default:
		return true
	}

	return false
}

func validateNamespaceInput(n clusterparts.Namespace) error {
	f := newValidator("Namespace " + n.Name)
	checkKeyPart(f, "metadata.name", n.Name)
	return f.Err()
}

func validateNodeInput(n clusterparts.Node) error { return validateMachine(n, nil) }

func validateMachine(n clusterparts.Node, further []netip.Addr) error {
	f := newValidator("Node " + n.Name)
	checkKeyPart(f, "metadata.name", n.Name)
	requireValidAddrs(f, "status.addresses", n.Addrs)
	requireValidAddrs(f, "further", further)
	return f.Err()
}

func podFaults(p clusterparts.Pod) *validator {
	f := newValidator("Pod " + p.Key())
	checkKeyPart(f, "metadata.namespace", p.Namespace)
	checkKeyPart(f, "metadata.name", p.Name)
	requireValidAddrs(f, "status.podIPs", p.Addrs)
	return f
}

// checkKeyPart only checks that a name gives an unambiguous key. It is laxer than Kubernetes on purpose: a rejected pod
// would run without policy, and rules would miss a rejected namespace or node.
func checkKeyPart(f *validator, path, s string) {
	if s == "" || strings.Contains(s, "/") {
		f.addFault(path, "%q is not a valid name: it must not be empty or contain a slash", s)
	}
}

func requireValidAddrs(f *validator, path string, addrs []netip.Addr) {
	for i, a := range addrs {
		if !a.IsValid() {
			f.addFault(fmt.Sprintf("%s[%d]", path, i), "not an address")
		}
	}
}
