package workload

import (
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"strings"
)

// Security sets the user that a pod runs as, and restricts what the pod may do. The zero value asks for nothing: the
// runner decides.
//
// The fields that restrict the pod are called guards. If the runner does not enforce a guard, the pod does not start
// and its status says why, unless the node waives that guard (cluster.Config.Waive). This rule holds for
// cluster.Processes, cluster.Goroutines and every runner that calls runner.Agent.Enforces.
type Security struct {
	// User and Group are numeric ids from 0 to 2^31-1, as in User: new(1000). Default: the runner's user, and that
	// user's group.
	User  *int `json:"user,omitempty"`
	Group *int `json:"group,omitempty"`
	// Groups are further groups that the pod is a member of. Default: none.
	Groups []int `json:"groups,omitempty"`
	// FSGroup is a further group of the pod, which also becomes the group of the files in the pod's claims. Default:
	// none.
	FSGroup *int `json:"fsGroup,omitempty"`
	// FSGroupAtRoot leaves the files of a claim unchanged if the claim's top directory already has FSGroup
	// (OnRootMismatch).
	FSGroupAtRoot bool `json:"fsGroupAtRoot,omitempty"`
	// NonRoot keeps the pod from starting as user 0. NonRoot does not choose another user.
	NonRoot bool `json:"nonRoot,omitempty"`
	// NoNewPrivileges keeps the pod from gaining privileges through a program such as sudo.
	NoNewPrivileges bool `json:"noNewPrivileges,omitempty"`
	// ReadOnlyRoot lets the pod write only to its own directory and its claims.
	ReadOnlyRoot bool `json:"readOnlyRoot,omitempty"`
	// ReadOnlyClaims names the claims that the pod may not write to, among Pod.Claims or the claim templates of its
	// StatefulSet. Default: none.
	ReadOnlyClaims []string `json:"readOnlyClaims,omitempty"`
	// DropCapabilities are removed from the capabilities that containers usually have, and AddCapabilities are added.
	// The names are those of Linux, such as "NET_RAW", or "ALL". As in Kubernetes, only root can use the capabilities.
	DropCapabilities []string `json:"dropCapabilities,omitempty"`
	AddCapabilities  []string `json:"addCapabilities,omitempty"`
	// Privileged gives a container all capabilities, whatever DropCapabilities says, and the machine's devices. The
	// container has a seccomp filter only if Seccomp asks for one.
	Privileged bool `json:"privileged,omitempty"`
	// Seccomp is "RuntimeDefault", "Unconfined", or "Localhost/" and the path of one of the node's profiles. Default:
	// the runner decides.
	Seccomp string `json:"seccomp,omitempty"`
	// Sysctls are kernel parameters of the pod's namespaces, such as "net.ipv4.tcp_keepalive_time". Default: none.
	Sysctls map[string]string `json:"sysctls,omitempty"`
	// UserNamespace gives the pod a user namespace of its own (hostUsers: false). The pod's users and groups 0 to 65535
	// are then IDs that nobody else on the machine has, and its capabilities apply only to its own namespaces. Set
	// UserNamespace in all containers of the pod, or in none. It excludes Pod.HostNetwork, Pod.HostPID and Pod.HostIPC.
	// A stored pod also has [GuardHostUsers] in Other: see [Security.MarshalJSON].
	UserNamespace bool `json:"userNamespace,omitempty"`
	// UnmaskedProc leaves all of /proc visible and writable as far as the kernel allows, which a container needs to run
	// containers itself (procMount: Unmasked). UnmaskedProc needs UserNamespace.
	UnmaskedProc bool `json:"unmaskedProc,omitempty"`
	// SELinuxUnconfined says that the "seLinuxOptions" in Other ask for a type that SELinux does not confine, such as
	// spc_t. These options are then no guard.
	SELinuxUnconfined bool `json:"seLinuxUnconfined,omitempty"`
	// Other names further guards, most of which have no field in Security. The reader of manifests lists
	// "seccompProfile", "appArmorProfile", "seLinuxOptions", "sysctls", "hostUsers", "runtimeClassName", and every
	// field of a securityContext that the reader does not understand. A runner that enforces such a guard finds the
	// guard's value with [RevisionOf].
	Other []string `json:"other,omitempty"`
}

// The names of the guards of [Security], which are the names of Kubernetes' fields.
const (
	GuardUser            = "runAsUser"
	GuardGroup           = "runAsGroup"
	GuardNonRoot         = "runAsNonRoot"
	GuardNoNewPrivileges = "allowPrivilegeEscalation"
	GuardReadOnlyRoot    = "readOnlyRootFilesystem"
	GuardReadOnlyClaims  = "readOnly"
	GuardCapabilities    = "capabilities"
	GuardSeccomp         = "seccompProfile"
	GuardSysctls         = "sysctls"
	GuardRuntimeClass    = "runtimeClassName" // of Pod.RuntimeClass
	GuardHostUsers       = "hostUsers"        // of UserNamespace
	GuardSELinux         = "seLinuxOptions"
)

// GuardStrictGroups in Security.Other keeps a container's user out of the groups that the image's /etc/group gives it
// (supplementalGroupsPolicy: Strict). The user keeps its own group, Security.Groups and Security.FSGroup.
const GuardStrictGroups = "supplementalGroupsPolicy"

// GuardImage names the Image of a pod in PodStatus.Unenforced, if the pod's runner ignores the image, and in
// cluster.Config.Waive. Unlike the guards of [Security], it decides where a pod is placed, and keeps no pod from
// starting.
const GuardImage = "image"

// GuardNetworkPolicy is the guard of a process or a container that a network policy isolates or denies. In the network
// mode Loopback, no node enforces it: the pod starts only if cluster.Config.Waive has it. A pod that runs when the
// policy comes stays. PodStatus.Unenforced has the name in both cases.
const GuardNetworkPolicy = "networkPolicy"

// GuardReapOrphans names Pod.ReapOrphans among the guards that a runner enforces, and otherwise in
// PodStatus.Unenforced. Unlike the guards of [Security], it keeps no pod from starting.
const GuardReapOrphans = "reapOrphans"

// Guards returns the names of the guards that s asks for, sorted.
func (s Security) Guards() []string {
	names := slices.Clone(s.Other)
	if s.SELinuxUnconfined {
		names = slices.DeleteFunc(names, func(name string) bool { return name == GuardSELinux })
	}

	add := func(name string, asked bool) {
		if asked {
			names = append(names, name)
		}
	}

	add(GuardUser, s.User != nil)
	add(GuardGroup, s.Group != nil)
	add(GuardNonRoot, s.NonRoot)
	add(GuardSysctls, len(s.Sysctls) > 0)
	add(GuardNoNewPrivileges, s.NoNewPrivileges)
	add(GuardReadOnlyRoot, s.ReadOnlyRoot)
	add(GuardReadOnlyClaims, len(s.ReadOnlyClaims) > 0)
	add(GuardCapabilities, len(s.DropCapabilities) > 0)
	add(GuardSeccomp, s.Seccomp != "" && s.Seccomp != "Unconfined")
	add(GuardHostUsers, s.UserNamespace)
	slices.Sort(names)
	return slices.Compact(names)
}

// MarshalJSON adds [GuardHostUsers] to Other if UserNamespace is set.
func (s Security) MarshalJSON() ([]byte, error) {
	// stored: v0.3.0. Such a node does not know UserNamespace, and would otherwise run the pod without its namespace.
	if s.UserNamespace && !slices.Contains(s.Other, GuardHostUsers) {
		s.Other = append(slices.Clip(s.Other), GuardHostUsers)
	}

	type fields Security // without this method
	return json.Marshal(fields(s))
}

// asksForUserNamespace also holds for a row that a program of an earlier version has written.
func (s Security) asksForUserNamespace() bool {
	return s.UserNamespace || slices.Contains(s.Other, GuardHostUsers)
}

// checkUserNamespace checks what the containers of a pod must agree on.
func (v *validator) checkUserNamespace(prefix string, p *Pod) {
	isAsked := false
	var without []string
	check := func(path string, s Security) {
		isAsked = isAsked || s.UserNamespace
		if !s.asksForUserNamespace() {
			without = append(without, path)
		}
		if s.UnmaskedProc && !s.UserNamespace {
			v.Add(path+"security.unmaskedProc", "needs userNamespace")
		}
	}

	checkList := func(list string, containers []Container) {
		for i, c := range containers {
			check(fmt.Sprintf("%s%s[%d].", prefix, list, i), c.Security)
		}
	}

	check(prefix, p.Security)
	checkList("init", p.Init)
	checkList("containers", p.Containers)
	checkList("debug", p.Debug)
	if !isAsked {
		return
	}

	for _, path := range without {
		v.Add(path+"security.userNamespace", "must be set in all containers of the pod, or in none")
	}
	if p.HostNetwork {
		v.Add(prefix+"hostNetwork", "must not be set in a pod with a user namespace")
	}
	if p.HostPID {
		v.Add(prefix+"hostPID", "must not be set in a pod with a user namespace")
	}
	if p.HostIPC {
		v.Add(prefix+"hostIPC", "must not be set in a pod with a user namespace")
	}
}

// checkSecurity leaves the names of capabilities to the runner, since Linux gains some. claims are the names that the
// pod can use.
func (v *validator) checkSecurity(prefix string, s Security, claims []string) {
	checkID := func(path string, id *int) {
		if id != nil {
			checkRange(v, prefix+path, *id, 0, math.MaxInt32)
		}
	}

	checkID("user", s.User)
	checkID("group", s.Group)
	checkID("fsGroup", s.FSGroup)

	for i := range s.Groups {
		checkID(fmt.Sprintf("groups[%d]", i), &s.Groups[i])
	}

	for i, name := range s.ReadOnlyClaims {
		if !slices.Contains(claims, name) {
			v.Addf(fmt.Sprintf("%sreadOnlyClaims[%d]", prefix, i), "is %q; must be one of the pod's claims", name)
		}
	}
}

// claimNames returns the names of the pod's claims, and in a StatefulSet also those of their templates.
func (p *Pod) claimNames() []string {
	names := slices.Clone(p.Claims)
	if p.Origin.Kind == StatefulSet {
		for _, claim := range p.Claims {
			names = append(names, strings.TrimSuffix(claim, "-"+p.Name))
		}
	}
	return names
}

// claimNames returns the names of the template's claims and of the claim templates.
func (s *Set) claimNames() []string {
	names := slices.Clone(s.Pod.Claims)
	for _, c := range s.Claims {
		names = append(names, c.Name)
	}
	return names
}
