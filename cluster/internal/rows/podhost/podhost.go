// Package podhost says what a pod calls itself, for the runners that give it a host name and a hosts file.
package podhost

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// maxHostname is the limit of Linux, in bytes.
const maxHostname = 64

// Name returns the name that a pod sees as its machine's, or "" if the pod has the machine's name.
func Name(r runner.Running) string {
	if r.HostnameAsFQDN {
		return cmp.Or(qualifiedName(r), shortName(r))
	}
	return shortName(r)
}

// Check returns why the kernel would refuse a result of Name.
func Check(name string) error {
	if len(name) > maxHostname {
		return fmt.Errorf("the FQDN %s is too long for a host name: it has %d characters, and may have %d",
			name, len(name), maxHostname)
	}
	return nil
}

// HostsLines returns the lines of /etc/hosts that name the pod itself.
func HostsLines(r runner.Running) (lines []byte) {
	names := strings.TrimSpace(qualifiedName(r) + " " + shortName(r))
	if names == "" {
		return nil
	}

	for _, addr := range r.Status.Addrs {
		lines = fmt.Appendln(lines, addr, names)
	}
	return lines
}

// shortName cuts a long name, as Kubernetes does.
func shortName(r runner.Running) string {
	if r.NetNS == "" && r.Hostname == "" && r.HostnameOverride == "" {
		return ""
	}

	name := cmp.Or(r.HostnameOverride, r.Hostname, r.Name)
	if r.Origin.Kind == workload.StatefulSet {
		name = cmp.Or(r.HostnameOverride, r.Name)
	}
	return strings.TrimRight(name[:min(len(name), 63)], "-.")
}

// qualifiedName returns the pod's name below its service, or "".
func qualifiedName(r runner.Running) string {
	short := shortName(r)
	service := cmp.Or(r.Service, r.Subdomain)
	domain := cmp.Or(append([]string{r.DNS.Domain}, r.DNS.Search...)...)
	if short == "" || service == "" || domain == "" || r.HostnameOverride != "" {
		return ""
	}

	return cmp.Or(r.ForNetwork().Hostname, short) + "." + service + "." + domain
}
