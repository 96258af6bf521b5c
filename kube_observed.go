package clusterparts

import (
	"errors"
	"maps"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

// A node or a running pod is observed state: rejecting its manifest would not remove it, only leave it without
// endpoints, names and policies. So it is decoded as far as possible.

// identityPaths are the fields without which it is unknown what object a manifest describes.
var identityPaths = []string{"", "apiVersion", "kind", "metadata", "metadata.name", "metadata.namespace"}

// listUnreadFields lists the faults in an error of decodeObject. It returns nil if one concerns the object's identity.
func listUnreadFields(err error) (unread []string) {
	var joined interface{ Faults() []manifest.Fault }
	if !errors.As(err, &joined) {
		return nil
	}

	for _, f := range joined.Faults() {
		if slices.Contains(identityPaths, f.Path) {
			return nil
		}
		unread = append(unread, f.String())
	}

	slices.Sort(unread)
	return unread
}

// dropInvalidFields removes everything that Validate rejects, except in the pod's identity.
func (p *Pod) dropInvalidFields() {
	p.Labels = keepValidLabels(p.Labels)
	for _, name := range []*string{&p.Hostname, &p.Subdomain} {
		if manifest.DNSLabel(*name) != "" {
			*name = ""
		}
	}

	if manifest.DNSSubdomain(p.Node) != "" {
		p.Node = ""
	}

	p.Addrs = slices.CompactFunc(keepValidAddrs(p.Addrs), func(a, b netip.Addr) bool { return a.Is6() == b.Is6() })
	p.Addrs = p.Addrs[:min(len(p.Addrs), 2)] // the first of each family
	p.Ports = keepValid(p.Ports, validatePodPort)
}

func keepValidLabels(l Labels) Labels {
	maps.DeleteFunc(l, func(k, v string) bool { return Labels{k: v}.Validate() != nil })
	return nilIfEmpty(l)
}

func keepValidAddrs(as []netip.Addr) []netip.Addr { return keepValid(as, validateUnicastAddr) }

func keepValid[T any](all []T, validate func(*manifest.Faults, string, T)) (valid []T) {
	for _, v := range all {
		var f manifest.Faults
		validate(&f, "", v)
		if len(f) == 0 {
			valid = append(valid, v)
		}
	}
	return valid
}
