package container

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	specs "github.com/opencontainers/runtime-spec/specs-go"
)

// safeSysctls are those that Kubernetes lets any pod set: they belong to its namespaces, and take nothing from other
// pods.
const safeSysctls = `kernel.shm_rmid_forced net.ipv4.ip_local_port_range net.ipv4.ip_local_reserved_ports net.ipv4.ip_unprivileged_port_start
	net.ipv4.ping_group_range net.ipv4.tcp_fin_timeout net.ipv4.tcp_keepalive_intvl net.ipv4.tcp_keepalive_probes net.ipv4.tcp_keepalive_time
	net.ipv4.tcp_notsent_lowat net.ipv4.tcp_rmem net.ipv4.tcp_slow_start_after_idle net.ipv4.tcp_syncookies net.ipv4.tcp_wmem`

// The sysctl that says which groups may ping without NET_RAW, and its value for all.
const pingGroups, allGroups = "net.ipv4.ping_group_range", "0 2147483647"

// refuseSysctls returns why the container cannot have all that it asks for, or "".
func (c *containerRun) refuseSysctls() string {
	if len(c.pod.Security.Sysctls) == 0 {
		return "its row does not say which"
	}
	if c.runsInGVisor(c.pod) {
		return "gVisor ignores them"
	}

	for _, name := range slices.Sorted(maps.Keys(c.pod.Security.Sysctls)) {
		if !matchesSysctl(strings.Fields(safeSysctls), name) && !matchesSysctl(c.cfg.UnsafeSysctls, name) {
			return fmt.Sprintf("%.80q is not among the safe ones, nor among the unsafe ones that the node allows", name)
		} else if strings.HasPrefix(name, "net") && !hasOwnNetwork(c.pod) {
			return name + " would change the machine's network"
		} else if !strings.HasPrefix(name, "net") && c.pod.HostIPC {
			return name + " would change the machine's IPC"
		}
	}

	return ""
}

// addSysctls sets none if the pod runs only because the node waives them.
func (c *containerRun) addSysctls(linux *specs.Linux) {
	if c.refuseSysctls() != "" {
		return
	}
	if linux.Sysctl == nil {
		linux.Sysctl = map[string]string{}
	}
	for name, value := range c.pod.Security.Sysctls {
		linux.Sysctl[dottedSysctl(name)] = value
	}
}
