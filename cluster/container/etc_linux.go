package container

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/clusterparts/clusterparts/cluster/internal/rows/podhost"
)

const loopbackHosts = "127.0.0.1 localhost\n::1 localhost ip6-localhost ip6-loopback\n"

// managedHosts is the line by which a program that is made for Kubernetes knows that the file is its pod's own.
const managedHosts = "# Kubernetes-managed hosts file.\n"

// ownHostname returns "" for a pod that has the machine's.
func (c *containerRun) ownHostname() string {
	if c.pod.HostNetwork {
		return ""
	}
	return podhost.Name(c.pod)
}

func (c *containerRun) hostname() string {
	machines, _ := os.Hostname() // uname does not fail
	return cmp.Or(c.ownHostname(), machines)
}

// addEtc gives the container the files by which it finds names, unless it mounts its own.
func (c *containerRun) addEtc(ctx context.Context, b *bundle) {
	hosts, resolver := []byte(loopbackHosts), c.pod.DNS.ResolvConf()
	if !hasOwnNetwork(c.pod) {
		machines, _ := os.ReadFile("/etc/hosts") // it may have none
		hosts = append(append(hosts, machines...), '\n')
	} else {
		hosts = append([]byte(managedHosts), hosts...)
	}

	if !c.pod.HostNetwork {
		hosts = append(hosts, podhost.HostsLines(c.pod)...)
	}

	for _, alias := range c.pod.HostAliases {
		hosts = fmt.Appendf(hosts, "%s\t%s\n", alias.IP, strings.Join(alias.Names, "\t"))
	}

	if resolver == nil && !c.pod.HostNetwork {
		hosts = append(hosts, c.pod.ServiceHosts(ctx)...)
	}
	if resolver == nil {
		resolver, _ = os.ReadFile("/etc/resolv.conf")
	}

	b.files["hosts"], b.files["resolv.conf"], b.files["hostname"] = hosts, resolver, []byte(c.hostname()+"\n")
	for _, name := range []string{"hosts", "resolv.conf", "hostname"} {
		if !slices.ContainsFunc(b.spec.Mounts, func(m specs.Mount) bool {
			return m.Destination == "/etc/"+name || m.Destination == "/etc"
		}) {
			b.bind(name, "/etc/"+name, accessOption(c.pod.Security.ReadOnlyRoot))
		}
	}
}

func accessOption(readOnly bool) string {
	if readOnly {
		return "ro"
	}
	return "rw"
}
